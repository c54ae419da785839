//! Compares the geospatial commands with Redis.

use support::resp::Reply;

use crate::family::{Args, Family, Templates, compare};
use crate::server::Version;

/// `lon` and `lat` become random coordinates, and `len` a random length.
const COMMANDS: &str = "GEOADD g _|NX|XX _|CH lon lat member; GEOADD g 181|x|lon lat|86 member _|1;
    GEOPOS|GEOHASH key _|member member; GEODIST key member member _|unit|x; ZRANGE d 0 -1 WITHSCORES;
    GEOSEARCH key center extent limit details; GEOSEARCH key extent limit center; GEOSEARCH g FROMMEMBER 1 ASC ASC ASC;
    GEOSEARCHSTORE d key center extent limit _|STOREDIST; GEOSEARCHSTORE d g FROMMEMBER 1 extent WITHDIST;
    GEORADIUS|GEORADIUS_RO key lon lat len unit limit details|store;
    GEORADIUSBYMEMBER|GEORADIUSBYMEMBER_RO g 1|2|3 len|-1 unit limit details|store";

const PLACEHOLDERS: &[(&str, &str)] = &[
    ("key", "g|g|g|g|none"),
    ("member", "0|1|2|3|4|5|new"),
    ("unit", "m|km|KM|ft|mi"),
    ("center", "FROMMEMBER member; FROMLONLAT lon lat"),
    ("extent", "BYRADIUS len unit; BYBOX len len unit"),
    ("limit", "_|ASC|DESC; _|ASC|DESC COUNT 1|3|100 _|ANY"),
    ("details", "_|WITHDIST _|WITHHASH _|WITHCOORD"),
    ("store", "STORE|STOREDIST d"),
];

/// The points cluster in one region, which may be near a pole or the date line.
fn conversation(templates: &mut Templates) -> Vec<Args> {
    let members: String = (0..40).map(|n| format!(" lon lat {n}")).collect();
    let mut commands = vec![templates.pick(&format!("GEOADD g{members}"))];
    commands.extend((0..30).map(|_| templates.pick(COMMANDS)));
    let rng = &mut templates.rng;
    let center = [0.0, 13.4, -70.0, 179.99][rng.below(4) as usize];
    let latitude = [0.0, 38.1, -67.0, 82.0][rng.below(4) as usize];
    let degrees = [0.001, 0.1, 3.0, 180.0][rng.below(4) as usize];
    for argument in commands.iter_mut().flatten() {
        let offset: f64 = (rng.below(2_000_000) as f64 / 1e6 - 1.0) * degrees;
        let number: f64 = match argument.as_slice() {
            b"lon" => (center + offset + 540.0) % 360.0 - 180.0,
            b"lat" => (latitude + offset) % 85.0,
            b"len" => offset.abs() * [100.0, 100_000.0][rng.below(2) as usize],
            _ => continue,
        };
        *argument = number.to_string().into_bytes();
    }
    commands
}

/// A stored distance may differ in its last bits, since Redis uses the trigonometry of its platform.
fn round_distances(args: &Args, reply: Reply) -> Reply {
    let round = |text: Vec<u8>| match str::from_utf8(&text).map(str::parse::<f64>) {
        Ok(Ok(number)) if text.contains(&b'.') => format!("{number:.6e}").into_bytes(),
        _ => text,
    };
    match reply {
        _ if args[0] != b"ZRANGE" => reply,
        Reply::List(kind, items) => Reply::List(
            kind,
            items
                .into_iter()
                .map(|item| round_distances(args, item))
                .collect(),
        ),
        Reply::Bulk(kind, text) => Reply::Bulk(kind, round(text)),
        Reply::Line(kind, text) => Reply::Line(kind, round(text)),
        Reply::Null(_) => reply,
    }
}

#[test]
fn geospatial_commands_behave_as_in_redis() {
    compare(&Family {
        redis: Version::Redis7,
        conversations: 32,
        placeholders: PLACEHOLDERS,
        conversation,
        normalize: round_distances,
    });
}

//! Commands on the positions that a sorted set holds as scores.

pub(in crate::kv::commands) mod search;

use super::{Conditions, SortedAdd};
use crate::kv::commands::collections::prelude::*;
use crate::kv::types::geohash::Point;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const GEO: &'static [Self] = &[
        spec("GEOADD", -5, WRITE | DENY_OOM | PACKS, &[Key::Update.at(1)])
            .syntax("key [NX|XX] [CH] longitude latitude member …")
            .summary("sets the positions of members of a sorted set; returns the number of new members")
            .parser(add),
        spec("GEOPOS", -2, READ, &[Key::Read.at(1)])
            .syntax("key [member …]")
            .summary("returns the longitude and latitude of each member, or _")
            .parser(|args| positions(args, false)),
        spec("GEOHASH", -2, READ, &[Key::Read.at(1)])
            .syntax("key [member …]")
            .summary("returns the standard geohash of each member, or _")
            .parser(|args| positions(args, true)),
        spec("GEODIST", -4, READ, &[Key::Read.at(1)])
            .syntax("key member member [M|KM|FT|MI]")
            .summary("returns the distance between two members, or _")
            .parser(distance),
    ];
}

operations! {
    writes {}
    reads {
        73 => V3("GEOPOS or GEOHASH") Positions { key: Bytes, members: Vec<Bytes>, as_hashes: bool }
            in Scope::Key(key);
        74 => V3("GEODIST") Distance { key: Bytes, from: Bytes, to: Bytes, unit: Unit } in Scope::Key(key);
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Unit {
    Meter,
    Kilometer,
    Foot,
    Mile,
}

enum_field!(Unit, "unknown unit of length"; 0 => Meter, 1 => Kilometer, 2 => Foot, 3 => Mile);

impl Unit {
    fn parse(args: &Args<'_>, at: usize) -> Result<Unit, Error> {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"M" => Ok(Unit::Meter),
            b"KM" => Ok(Unit::Kilometer),
            b"FT" => Ok(Unit::Foot),
            b"MI" => Ok(Unit::Mile),
            _ => Err(err("unsupported unit provided. please use M, KM, FT, MI")),
        }
    }

    fn meters(self) -> f64 {
        match self {
            Unit::Meter => 1.0,
            Unit::Kilometer => 1000.0,
            Unit::Foot => 0.3048,
            Unit::Mile => 1609.34,
        }
    }

    /// A distance in this unit, as a string with four decimals.
    fn reply(self, meters: f64, budget: &mut Budget) -> Result<Reply, Error> {
        let scaled = (meters / self.meters() * 1e4).round_ties_even() as u64;
        budget.value(format!("{}.{:04}", scaled / 10_000, scaled % 10_000).as_bytes())
    }
}

/// Parses a longitude and a latitude.
fn coordinates(args: &Args<'_>, at: usize) -> Result<(Score, Score), Error> {
    let pair = (args.score(at)?, args.score(at + 1)?);
    match point(pair) {
        point if point.is_valid() => Ok(pair),
        Point { longitude, latitude } => Err(err(format!(
            "invalid longitude,latitude pair {longitude:.6},{latitude:.6}"
        ))),
    }
}

fn point((longitude, latitude): (Score, Score)) -> Point {
    Point {
        longitude: longitude.get(),
        latitude: latitude.get(),
    }
}

fn position_of(set: &SortedSet, member: &[u8], budget: &mut Budget) -> Result<Option<Point>, Error> {
    budget.lookup(member)?;
    Ok(set.score(member).map(|score| Point::from_score(score.get())))
}

fn position_reply(point: Point, budget: &mut Budget) -> Result<Reply, Error> {
    const TEXT_MAX_BYTES: usize = 22;
    [0, TEXT_MAX_BYTES, TEXT_MAX_BYTES]
        .into_iter()
        .try_for_each(|bytes| budget.output(bytes))?;
    Ok(Reply::List(
        [point.longitude, point.latitude].map(Reply::fixed_double).into(),
    ))
}

/// `GEOADD` is logged as the `ZADD` of its scores.
fn add<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let (mut only, mut counts_updates, mut at) = (Conditions::default(), false, 2);
    loop {
        match args.bytes(at).to_ascii_uppercase().as_slice() {
            b"NX" => only.absent = true,
            b"XX" => only.present = true,
            b"CH" => counts_updates = true,
            _ => break,
        }
        at += 1;
    }
    if only.absent && only.present {
        return Err(args.syntax(at - 1));
    }
    if at == args.len() || !(args.len() - at).is_multiple_of(3) {
        return Err(args.syntax(args.len()));
    }
    let members = args.items(at, 3, |at| {
        let score = Score::new(point(coordinates(args, at)?).to_score());
        Ok((args.owned(at + 2), score.unwrap_or_default()))
    });
    write(SortedAdd {
        key: args.key(),
        only,
        counts_updates,
        members: members?,
    })
}

fn positions<A: Parsed>(args: &Args<'_>, as_hashes: bool) -> Result<A, Error> {
    let (key, members) = (args.owned(1), args.rest(2));
    read(Positions {
        key,
        members,
        as_hashes,
    })
}

impl ReadOp for Positions {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let set = db.collection::<SortedSets>(&self.key)?;
        let reply = |member: &Bytes| match position_of(set, member, budget)? {
            Some(point) if self.as_hashes => budget.value(&point.geohash()),
            None if self.as_hashes => budget.value_or_nil(None),
            Some(point) => position_reply(point, budget),
            None => budget.output(0).map(|()| Reply::null_array()),
        };
        self.members
            .iter()
            .map(reply)
            .collect::<Result<_, _>>()
            .map(Reply::List)
    }
}

fn distance<A: Parsed>(args: &Args<'_>) -> Result<A, Error> {
    let unit = match args.len() {
        4 => Unit::Meter,
        5 => Unit::parse(args, 4)?,
        _ => return Err(args.syntax(5)),
    };
    let (key, from, to) = (args.owned(1), args.owned(2), args.owned(3));
    read(Distance { key, from, to, unit })
}

impl ReadOp for Distance {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let set = db.collection::<SortedSets>(&self.key)?;
        match (
            position_of(set, &self.from, budget)?,
            position_of(set, &self.to, budget)?,
        ) {
            (Some(from), Some(to)) => self.unit.reply(from.distance(to), budget),
            _ => Ok(Reply::Nil),
        }
    }
}

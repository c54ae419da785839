//! `GEOSEARCH` and its older forms: the members within a circle or a box.

use super::{Unit, coordinates, point, position_of, position_reply};
use crate::kv::KeySpec;
use crate::kv::commands::collections::prelude::*;
use crate::kv::commands::sorted_sets::build;
use crate::kv::types::geohash::{Area, Point};

/// The work of computing a member's distance, and that of sorting it by distance.
const MEMBER_WORK: usize = 192;

impl<A: Parsed> CommandSpec<A> {
    pub(in crate::kv::commands) const GEO_SEARCHES: &'static [Self] = &[
        spec("GEOSEARCH", -7, READ, &[Key::Read.at(1)])
            .syntax(
                "key FROMMEMBER member|FROMLONLAT lon lat BYRADIUS r unit|BYBOX w h unit [ASC|DESC] [COUNT n [ANY]] \
                 [WITHCOORD] [WITHDIST] [WITHHASH]",
            )
            .summary("finds members")
            .parser(|args| Request::default().finish(args, Form::Search, 2)),
        spec("GEOSEARCHSTORE", -8, WRITE | DENY_OOM, &[Key::Overwrite.at(1), Key::Read.at(2)])
            .syntax(
                "destination key FROMMEMBER member|FROMLONLAT lon lat BYRADIUS r unit|BYBOX w h unit [ASC|DESC] \
                 [COUNT n [ANY]] [STOREDIST]",
            )
            .summary("stores a search")
            .parser(|args| {
                let to = Some(args.owned(1));
                Request { to, ..Request::default() }.finish(args, Form::SearchStore, 3)
            }),
        spec("GEORADIUS", -6, WRITE | DENY_OOM, &radius_keys(6))
            .syntax(
                "key lon lat radius unit [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [STORE key|STOREDIST key]",
            )
            .summary("an older form of GEOSEARCH")
            .parser(|args| around_point(args, Form::Radius)),
        spec("GEORADIUS_RO", -6, READ, &[Key::Read.at(1)])
            .syntax("key lon lat radius unit [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]")
            .summary("like GEORADIUS, without STORE")
            .parser(|args| around_point(args, Form::RadiusReadOnly)),
        spec("GEORADIUSBYMEMBER", -5, WRITE | DENY_OOM, &radius_keys(5))
            .syntax(
                "key member radius unit [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH] \
                 [STORE key|STOREDIST key]",
            )
            .summary("an older form of GEOSEARCH")
            .parser(|args| around_member(args, Form::Radius)),
        spec("GEORADIUSBYMEMBER_RO", -5, READ, &[Key::Read.at(1)])
            .syntax("key member radius unit [ASC|DESC] [COUNT n [ANY]] [WITHCOORD] [WITHDIST] [WITHHASH]")
            .summary("like GEORADIUSBYMEMBER, without STORE")
            .parser(|args| around_member(args, Form::RadiusReadOnly)),
    ];
}

/// The keys of a command whose options start at this index.
const fn radius_keys(options_at: usize) -> [KeySpec; 3] {
    [
        Key::Read.at(1),
        Key::Overwrite.after("STORE", options_at),
        Key::Overwrite.after("STOREDIST", options_at),
    ]
}

operations! {
    writes {
        73 => V3("GEOSEARCHSTORE or GEORADIUS")
            GeoStore { key: Bytes, to: Bytes, search: Search, stores_distances: bool, is_radius: bool }
            in Scope::TwoKeys(key, to), CREATES_SECOND_KEY;
    }
    reads {
        215 => V3("GEOSEARCH or GEORADIUS") GeoSearch { key: Bytes, search: Search, with: Details }
            in Scope::Key(key);
    }
}

#[derive(Debug)]
pub(crate) struct Search {
    center: Center,
    extent: Extent,
    unit: Unit,
    /// The end of the order by distance that comes first.
    order: Option<End>,
    count: Option<u64>,
    /// Whether it stops at the first `count` members that it finds.
    takes_any: bool,
}

#[derive(Debug)]
enum Center {
    Member(Bytes),
    Point((Score, Score)),
}

/// In the unit of the search.
#[derive(Debug)]
enum Extent {
    Radius(Score),
    Box((Score, Score)),
}

/// What the reply has for each member besides its name.
#[derive(Debug, Default)]
pub(crate) struct Details {
    distance: bool,
    hash: bool,
    position: bool,
}

struct_field!(Search: center, extent, unit, order, count, takes_any);
struct_field!(Details: distance, hash, position);
enum_field!(Center, "unknown center of a search"; 0 => Member(member), 1 => Point(coordinates));
enum_field!(Extent, "unknown extent of a search"; 0 => Radius(radius), 1 => Box(sides));

/// Decides which options a command has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Form {
    Search,
    SearchStore,
    Radius,
    RadiusReadOnly,
}

/// The arguments so far.
#[derive(Default)]
struct Request {
    center: Option<Center>,
    extent: Option<(Extent, Unit)>,
    order: Option<End>,
    count: Option<u64>,
    takes_any: bool,
    with: Details,
    to: Option<Bytes>,
    stores_distances: bool,
}

fn around_point<A: Parsed>(args: &Args<'_>, form: Form) -> Result<A, Error> {
    let (center, extent) = (Some(Center::Point(coordinates(args, 2)?)), Some(radius(args, 4)?));
    Request {
        center,
        extent,
        ..Request::default()
    }
    .finish(args, form, 6)
}

fn around_member<A: Parsed>(args: &Args<'_>, form: Form) -> Result<A, Error> {
    let (center, extent) = (Some(Center::Member(args.owned(2))), Some(radius(args, 3)?));
    Request {
        center,
        extent,
        ..Request::default()
    }
    .finish(args, form, 5)
}

fn length(args: &Args<'_>, at: usize, name: &str) -> Result<Score, Error> {
    args.score(at).map_err(|_| err(format!("need numeric {name}")))
}

fn radius(args: &Args<'_>, at: usize) -> Result<(Extent, Unit), Error> {
    match length(args, at, "radius")? {
        radius if radius.get() < 0.0 => Err(err("radius cannot be negative")),
        radius => Ok((Extent::Radius(radius), Unit::parse(args, at + 1)?)),
    }
}

fn sides(args: &Args<'_>, at: usize) -> Result<(Extent, Unit), Error> {
    match (length(args, at, "width")?, length(args, at + 1, "height")?) {
        (width, height) if width.min(height).get() < 0.0 => Err(err("height or width cannot be negative")),
        sides => Ok((Extent::Box(sides), Unit::parse(args, at + 2)?)),
    }
}

impl Request {
    /// Parses an option that has operands. Returns their number.
    fn option_with_operands(&mut self, args: &Args<'_>, form: Form, at: usize) -> Result<usize, Error> {
        let is_search = matches!(form, Form::Search | Form::SearchStore);
        let is = |keyword, operands| args.is_option(at, keyword, operands);
        if is("COUNT", 1) {
            self.count = Some(args.positive(at + 1, "COUNT must be > 0")?);
            Ok(1)
        } else if form == Form::Radius && (is("STORE", 1) || is("STOREDIST", 1)) {
            (self.to, self.stores_distances) = (args.keys(at + 1, 1)?.pop(), is("STOREDIST", 1));
            Ok(1)
        } else if is_search && is("FROMMEMBER", 1) && !matches!(self.center, Some(Center::Point(_))) {
            self.center = Some(Center::Member(args.owned(at + 1)));
            Ok(1)
        } else if is_search && is("FROMLONLAT", 2) && !matches!(self.center, Some(Center::Member(_))) {
            self.center = Some(Center::Point(coordinates(args, at + 1)?));
            Ok(2)
        } else if is_search && is("BYRADIUS", 2) && !matches!(self.extent, Some((Extent::Box(_), _))) {
            self.extent = Some(radius(args, at + 1)?);
            Ok(2)
        } else if is_search && is("BYBOX", 3) && !matches!(self.extent, Some((Extent::Radius(_), _))) {
            self.extent = Some(sides(args, at + 1)?);
            Ok(3)
        } else {
            Err(args.syntax(at))
        }
    }

    /// Parses the options from this position on.
    fn finish<A: Parsed>(mut self, args: &Args<'_>, form: Form, mut at: usize) -> Result<A, Error> {
        while at < args.len() {
            match args.bytes(at).to_ascii_uppercase().as_slice() {
                b"WITHDIST" => self.with.distance = true,
                b"WITHHASH" => self.with.hash = true,
                b"WITHCOORD" => self.with.position = true,
                b"ANY" => self.takes_any = true,
                b"ASC" => self.order = Some(End::Front),
                b"DESC" => self.order = Some(End::Back),
                b"STOREDIST" if form == Form::SearchStore => self.stores_distances = true,
                _ => at += self.option_with_operands(args, form, at)?,
            }
            at += 1;
        }
        let is_radius = form == Form::Radius;
        if self.to.is_some() && self.with.any() {
            let what = if is_radius {
                "STORE option in GEORADIUS"
            } else {
                "GEOSEARCHSTORE"
            };
            return Err(err(format!(
                "{what} is not compatible with WITHDIST, WITHHASH and WITHCOORD options"
            )));
        }
        let missing = |options| {
            err(format!(
                "exactly one of {options} can be specified for {}",
                args.shown(0)
            ))
        };
        let center = self.center.ok_or_else(|| missing("FROMMEMBER or FROMLONLAT"))?;
        let (extent, unit) = self.extent.ok_or_else(|| missing("BYRADIUS and BYBOX"))?;
        if self.takes_any && self.count.is_none() {
            return Err(err("the ANY argument requires COUNT argument"));
        }
        let search = Search {
            center,
            extent,
            unit,
            // COUNT without ANY selects the nearest members.
            order: (self.order).or((self.count.is_some() && !self.takes_any).then_some(End::Front)),
            count: self.count,
            takes_any: self.takes_any,
        };
        let key = args.owned(if form == Form::SearchStore { 2 } else { 1 });
        let (with, stores_distances) = (self.with, self.stores_distances);
        match self.to {
            Some(to) => write(GeoStore {
                key,
                to,
                search,
                stores_distances,
                is_radius,
            }),
            None => read(GeoSearch { key, search, with }),
        }
    }
}

/// A member, and its distance from the center in meters.
type Found<'a> = (Scored<'a>, f64);

impl Search {
    fn area(&self) -> Area {
        let meters = |length: Score| length.get() * self.unit.meters();
        match self.extent {
            Extent::Radius(radius) => Area::Circle {
                radius: meters(radius),
            },
            Extent::Box((width, height)) => Area::Box {
                width: meters(width),
                height: meters(height),
            },
        }
    }

    fn find<'a>(&self, set: &'a SortedSet, budget: &mut Budget) -> Result<Vec<Found<'a>>, Error> {
        let center = match &self.center {
            _ if set.len() == 0 => return Ok(Vec::new()),
            Center::Point(coordinates) => point(*coordinates),
            Center::Member(member) => position_of(set, member, budget)?
                .ok_or_else(|| err("could not decode requested zset member"))?,
        };
        let (area, count, mut found) = (self.area(), self.count.map_or(usize::MAX, to_usize), Vec::new());
        let rank = |score: f64| set.rank(b"", Score::new(score).unwrap_or_default());
        let ranges = area.score_ranges(center);
        budget.lookups(2 * ranges.len())?;
        let ranks = ranges.iter().map(|scores| rank(scores.start)..rank(scores.end));
        for (member, score) in ranks
            .filter(|ranks| !ranks.is_empty())
            .flat_map(|ranks| set.range(ranks))
        {
            if self.takes_any && found.len() == count {
                break;
            }
            budget.visit(&member)?;
            budget.spend(MEMBER_WORK)?;
            let distance = area.distance_if_inside(center, Point::from_score(score.get()));
            found.extend(distance.map(|distance| ((member, score), distance)));
        }
        if let Some(order) = self.order {
            budget.spend(found.len() * MEMBER_WORK)?;
            // The sort is stable, so that COUNT keeps the same members on every replica.
            found.sort_by(|(_, a), (_, b)| order.choose(a.total_cmp(b), b.total_cmp(a)));
        }
        found.truncate(count);
        Ok(found)
    }
}

impl Details {
    fn any(&self) -> bool {
        self.distance || self.hash || self.position
    }

    fn reply(
        &self,
        ((member, score), meters): Found<'_>,
        unit: Unit,
        budget: &mut Budget,
    ) -> Result<Reply, Error> {
        let name = budget.value(&member)?;
        if !self.any() {
            return Ok(name);
        }
        budget.output(0)?;
        let mut fields = vec![name];
        if self.distance {
            fields.push(unit.reply(meters, budget)?);
        }
        if self.hash {
            budget.output(0)?;
            fields.push(Reply::Integer(score.get() as i64));
        }
        if self.position {
            fields.push(position_reply(Point::from_score(score.get()), budget)?);
        }
        Ok(Reply::List(fields))
    }
}

impl ReadOp for GeoSearch {
    fn run(&self, db: Db<'_>, budget: &mut Budget, _: Caller<'_>) -> Result<Reply, Error> {
        let found = self
            .search
            .find(db.collection::<SortedSets>(&self.key)?, budget)?;
        let replies = found
            .into_iter()
            .map(|found| self.with.reply(found, self.search.unit, budget));
        replies.collect::<Result<_, _>>().map(Reply::List)
    }
}

impl WriteOp for GeoStore {
    fn cost(&self, db: Db<'_>, _: bool) -> Cost {
        Cost::copy(self.to.len(), db.size(&self.key))
    }

    fn run(&self, db: &mut DbMut<'_>, budget: &mut Budget, _: &User) -> Result<Reply, Error> {
        let found = self
            .search
            .find(db.collection::<SortedSets>(&self.key)?, budget)?;
        let members = found
            .into_iter()
            .map(|((member, score), meters)| match self.stores_distances {
                true => (
                    member,
                    Score::new(meters / self.search.unit.meters()).unwrap_or_default(),
                ),
                false => (member, score),
            });
        let set = build(members, budget)?;
        let event = if self.is_radius {
            "georadiusstore"
        } else {
            "geosearchstore"
        };
        db.put_result::<SortedSets>(&self.to, event, set, budget)
    }
}

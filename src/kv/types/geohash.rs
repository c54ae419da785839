//! Points on the Earth as scores of a sorted set, in Redis's encoding, and the score ranges that cover an area.
//!
//! A score interleaves 26 bits of longitude with 26 of latitude, so the points of a grid cell have consecutive scores.
//! Distances can be stored, and must be the same on all replicas. The trigonometry therefore comes from `libm` instead
//! of the platform.

use std::ops::Range;

use libm::{asin, cos, sin};

/// The bits of each coordinate in a score.
const BITS: u32 = 26;

const LONGITUDE_MAX: f64 = 180.0;

/// The limit of the Web Mercator projection.
const LATITUDE_MAX: f64 = 85.051_128_78;

const EARTH_RADIUS_M: f64 = 6_372_797.560_856;

/// Half the width of the projection.
const MERCATOR_MAX_M: f64 = 20_037_726.37;

const DEGREE: f64 = std::f64::consts::PI / 180.0;

/// The offsets of a cell and its neighbours to the east and north, in the order in which Redis searches them.
const NEIGHBOURS: [(i32, i32); 9] = [
    (0, 0),
    (0, 1),
    (0, -1),
    (1, 0),
    (-1, 0),
    (1, 1),
    (-1, 1),
    (1, -1),
    (-1, -1),
];

/// In degrees.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(in crate::kv) struct Point {
    pub(in crate::kv) longitude: f64,
    pub(in crate::kv) latitude: f64,
}

/// An area around a point, in meters.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Area {
    Circle { radius: f64 },
    Box { width: f64, height: f64 },
}

/// A cell of the grid that has `1 << bits` columns and rows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Cell {
    column: u32,
    row: u32,
    bits: u32,
}

impl Point {
    /// Whether a score can hold it.
    pub(in crate::kv) fn is_valid(self) -> bool {
        self.longitude.abs() <= LONGITUDE_MAX && self.latitude.abs() <= LATITUDE_MAX
    }

    pub(in crate::kv) fn to_score(self) -> f64 {
        self.cell(BITS, LATITUDE_MAX).hash() as f64
    }

    /// The center of the score's cell. Every score has one, even if it was not made from a point.
    pub(in crate::kv) fn from_score(score: f64) -> Point {
        let hash = (score as i64).cast_unsigned();
        let cell = Cell {
            column: gather(hash >> 1),
            row: gather(hash),
            bits: BITS,
        };
        let middle = |range: Range<f64>, max: f64| ((range.start + range.end) / 2.0).clamp(-max, max);
        Point {
            longitude: middle(cell.longitudes(), LONGITUDE_MAX),
            latitude: middle(cell.latitudes(), LATITUDE_MAX),
        }
    }

    /// The standard geohash, whose grid reaches the poles. As in Redis, the last of the 11 characters is always `0`.
    pub(in crate::kv) fn geohash(self) -> [u8; 11] {
        const DIGITS: &[u8; 32] = b"0123456789bcdefghjkmnpqrstuvwxyz";
        let (hash, mut text) = (self.cell(BITS, 90.0).hash(), [b'0'; 11]);
        for (at, digit) in (1..=10).zip(&mut text) {
            let value = (hash >> (2 * BITS - 5 * at)) as usize % DIGITS.len();
            *digit = DIGITS.get(value).copied().unwrap_or(*digit);
        }
        text
    }

    /// The great-circle distance in meters, by the haversine formula.
    pub(in crate::kv) fn distance(self, other: Point) -> f64 {
        let across = sin((other.longitude * DEGREE - self.longitude * DEGREE) / 2.0);
        if across == 0.0 {
            return self.meridian_distance(other);
        }
        let (from, to) = (self.latitude * DEGREE, other.latitude * DEGREE);
        let along = sin((to - from) / 2.0);
        let haversine = along * along + cos(from) * cos(to) * across * across;
        2.0 * EARTH_RADIUS_M * asin(haversine.clamp(0.0, 1.0).sqrt())
    }

    fn meridian_distance(self, other: Point) -> f64 {
        EARTH_RADIUS_M * (other.latitude * DEGREE - self.latitude * DEGREE).abs()
    }

    fn cell(self, bits: u32, latitude_max: f64) -> Cell {
        let index =
            |degrees: f64, max: f64| ((degrees + max) / (2.0 * max) * f64::from(1_u32 << bits)) as u32;
        Cell {
            column: index(self.longitude, LONGITUDE_MAX),
            row: index(self.latitude, latitude_max),
            bits,
        }
    }
}

impl Cell {
    fn hash(self) -> u64 {
        (spread(self.column) << 1) | spread(self.row)
    }

    fn scores(self) -> Range<f64> {
        let score = |hash: u64| (hash << (2 * (BITS - self.bits))) as f64;
        score(self.hash())..score(self.hash().saturating_add(1))
    }

    fn span(self, index: u32, max: f64) -> Range<f64> {
        let edge = |index: f64| index / f64::from(1_u32 << self.bits) * (2.0 * max) - max;
        edge(index.into())..edge(f64::from(index) + 1.0)
    }

    fn longitudes(self) -> Range<f64> {
        self.span(self.column, LONGITUDE_MAX)
    }

    fn latitudes(self) -> Range<f64> {
        self.span(self.row, LATITUDE_MAX)
    }

    /// The grid wraps around.
    fn moved(self, east: i32, north: i32) -> Cell {
        let step = |index: u32, by| {
            if by == 0 {
                index
            } else {
                index.wrapping_add_signed(by) % (1 << self.bits)
            }
        };
        Cell {
            column: step(self.column, east),
            row: step(self.row, north),
            bits: self.bits,
        }
    }
}

impl Area {
    /// The distance of a point from the center, if it is inside.
    pub(in crate::kv) fn distance_if_inside(self, center: Point, point: Point) -> Option<f64> {
        match self {
            Area::Circle { radius } => Some(center.distance(point)).filter(|distance| *distance <= radius),
            Area::Box { width, height } => {
                let on_meridian = Point {
                    longitude: center.longitude,
                    ..point
                };
                let is_inside = point.meridian_distance(center) <= height / 2.0
                    && point.distance(on_meridian) <= width / 2.0;
                is_inside.then(|| center.distance(point))
            }
        }
    }

    /// Up to nine disjoint ranges of scores: the cell of the center, and those around it that the area reaches. They
    /// are Redis's, so that an unsorted search finds the same members in the same order.
    pub(in crate::kv) fn score_ranges(self, center: Point) -> Vec<Range<f64>> {
        let (east, north, reach) = match self {
            Area::Circle { radius } => (radius, radius, radius),
            Area::Box { width, height } => (
                width / 2.0,
                height / 2.0,
                (width * width + height * height).sqrt() / 2.0,
            ),
        };
        let north = north / EARTH_RADIUS_M / DEGREE;
        // The area spans the most longitude at the edge that is nearer to a pole.
        let east = east / EARTH_RADIUS_M / cos((center.latitude.abs() + north) * DEGREE) / DEGREE;
        let longitudes = center.longitude - east..center.longitude + east;
        let latitudes = center.latitude - north..center.latitude + north;

        let mut cell = center.cell(grid_bits(reach, center.latitude), LATITUDE_MAX);
        let (lowest, highest) = (cell.moved(-1, -1), cell.moved(1, 1));
        let is_too_small = lowest.longitudes().start > longitudes.start
            || lowest.latitudes().start > latitudes.start
            || highest.longitudes().end < longitudes.end
            || highest.latitudes().end < latitudes.end;
        if is_too_small && cell.bits > 1 {
            cell = center.cell(cell.bits - 1, LATITUDE_MAX);
        }
        let is_covered = |side: i32, own: Range<f64>, needed: &Range<f64>| {
            cell.bits > 1 && (side < 0 && own.start < needed.start || side > 0 && own.end > needed.end)
        };
        let mut cells = Vec::new();
        for (east, north) in NEIGHBOURS {
            let is_needless = is_covered(east, cell.longitudes(), &longitudes)
                || is_covered(north, cell.latitudes(), &latitudes);
            if !is_needless && !cells.contains(&cell.moved(east, north)) {
                cells.push(cell.moved(east, north));
            }
        }
        cells.into_iter().map(Cell::scores).collect()
    }
}

/// The finest grid whose cells are usually wider than `reach` at this latitude.
fn grid_bits(reach: f64, latitude: f64) -> u32 {
    if reach == 0.0 {
        return BITS;
    }
    let doublings = (0..BITS + 3).take_while(|count| reach * f64::from(1_u32 << count) < MERCATOR_MAX_M);
    let coarser = 1 + u32::from(latitude.abs() > 66.0) + u32::from(latitude.abs() > 80.0);
    (doublings.count() as u32).saturating_sub(coarser).clamp(1, BITS)
}

/// Masks that keep alternate groups of 1, 2, 4, 8, 16 and 32 bits.
const GROUPS: [u64; 6] = [
    0x5555_5555_5555_5555,
    0x3333_3333_3333_3333,
    0x0f0f_0f0f_0f0f_0f0f,
    0x00ff_00ff_00ff_00ff,
    0x0000_ffff_0000_ffff,
    0x0000_0000_ffff_ffff,
];

/// Moves bit n to bit 2n.
fn spread(bits: u32) -> u64 {
    let steps = GROUPS.iter().enumerate().rev();
    steps.fold(bits.into(), |bits: u64, (step, mask)| {
        (bits | (bits << (1 << step))) & mask
    })
}

/// Moves bit 2n to bit n, and drops the odd bits.
fn gather(bits: u64) -> u32 {
    let steps = GROUPS.iter().enumerate();
    steps.fold(bits, |bits, (step, mask)| {
        (bits | (bits >> ((1 << step) / 2))) & mask
    }) as u32
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::base::rng::Rng;

    fn stored(longitude: f64, latitude: f64) -> Point {
        Point::from_score(Point { longitude, latitude }.to_score())
    }

    fn random(rng: &mut Rng, max: f64) -> f64 {
        (rng.below(2_000_001) as f64 / 1e6 - 1.0) * max
    }

    /// Replicas store these results, so no platform and no version of `libm` may change them.
    #[test]
    fn distances_have_fixed_bits() {
        let mut rng = Rng::new(1);
        let mut point = || stored(random(&mut rng, LONGITUDE_MAX), random(&mut rng, LATITUDE_MAX));
        let distances = (0..10_000).map(|_| point().distance(point()).to_bits());
        assert_eq!(distances.fold(0, u64::wrapping_add), 12_327_246_186_541_604_779);
    }

    #[test]
    fn the_ranges_hold_each_point_of_the_area_once() {
        let (mut rng, mut inside) = (Rng::new(2), 0);
        for _ in 0..2000 {
            let (longitude, latitude) = (random(&mut rng, LONGITUDE_MAX), random(&mut rng, 70.0));
            let (center, degrees) = (Point { longitude, latitude }, 10.0 / (1 << rng.below(16)) as f64);
            let (radius, width, height) = (degrees * 1e5, degrees * 2e5, degrees * 1e5);
            let area = [Area::Circle { radius }, Area::Box { width, height }][rng.below(2) as usize];
            let longitude = (longitude + random(&mut rng, degrees) + 540.0) % 360.0 - 180.0;
            let point = stored(longitude, latitude + random(&mut rng, degrees));
            if area.distance_if_inside(center, point).is_some() {
                let ranges = area.score_ranges(center);
                assert_eq!(
                    ranges
                        .iter()
                        .filter(|range| range.contains(&point.to_score()))
                        .count(),
                    1
                );
                inside += 1;
            }
        }
        assert!(inside > 500, "{inside}");
    }
}

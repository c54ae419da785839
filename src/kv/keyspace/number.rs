//! The number of a database.

use std::fmt;

use crate::kv::codec::Field;
use crate::kv::codec::fields::{Malformed, Reader};
use crate::kv::codec::line::Line;
use crate::kv::{Code, Error};

/// The number of databases in a cluster that has not been given more.
pub(crate) const DATABASES_DEFAULT: u16 = 16;

/// The maximum number of databases. Expiry, leases and views do some work for each one in use.
pub(crate) const DATABASES_MAX: u16 = 1024;

/// A database's number, below [`DATABASES_MAX`]. A given cluster may have fewer databases.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DbIndex(u16);

impl DbIndex {
    /// The database in which a connection starts, and the only one below feature level 3.
    pub(crate) const ZERO: DbIndex = DbIndex(0);

    pub(crate) fn new(number: impl TryInto<u16>) -> Option<DbIndex> {
        let number = number.try_into().ok()?;
        (number < DATABASES_MAX).then_some(DbIndex(number))
    }

    pub(crate) fn get(self) -> u16 {
        self.0
    }

    /// The error for a database that does not exist, in Redis's wording.
    #[cold]
    pub(crate) fn out_of_range() -> Error {
        Error::new(Code::Err, "DB index is out of range")
    }
}

impl fmt::Display for DbIndex {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl Field for DbIndex {
    fn describe<'a>(&self, _: &str, line: &'a mut Line) -> &'a mut Line {
        line.word(self)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        u64::from(self.0).encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        DbIndex::new(reader.number()?).ok_or_else(|| reader.malformed("database number out of range"))
    }
}

/// A set of databases. It is written as their numbers in ascending order.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DbSet(pub(in crate::kv) [u64; DATABASES_MAX as usize / 64]);

impl DbSet {
    /// Parses numbers that are separated by spaces.
    pub(crate) fn parse(text: &str) -> Option<DbSet> {
        let numbers = text.split_ascii_whitespace();
        numbers
            .map(|number| DbIndex::new(number.parse::<u16>().ok()?))
            .collect()
    }

    /// The number of databases that includes all of these.
    pub(crate) fn end(&self) -> u16 {
        self.iter().last().map_or(0, |db| db.0 + 1)
    }

    pub(in crate::kv) fn contains(&self, db: DbIndex) -> bool {
        self.0
            .get(usize::from(db.0 / 64))
            .is_some_and(|word| word >> (db.0 % 64) & 1 == 1)
    }

    pub(in crate::kv) fn iter(&self) -> impl Iterator<Item = DbIndex> {
        (0..DATABASES_MAX).map(DbIndex).filter(|db| self.contains(*db))
    }
}

impl FromIterator<DbIndex> for DbSet {
    fn from_iter<I: IntoIterator<Item = DbIndex>>(databases: I) -> DbSet {
        let mut set = DbSet::default();
        for db in databases {
            if let Some(word) = set.0.get_mut(usize::from(db.0 / 64)) {
                *word |= 1 << (db.0 % 64);
            }
        }
        set
    }
}

impl fmt::Display for DbSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let numbers: Vec<String> = self.iter().map(|db| db.to_string()).collect();
        f.write_str(&numbers.join(" "))
    }
}

impl Field for DbSet {
    fn encode(&self, out: &mut Vec<u8>) {
        self.iter().collect::<Vec<_>>().encode(out);
    }

    fn decode(reader: &mut Reader) -> Result<Self, Malformed> {
        let databases: Vec<DbIndex> = reader.field()?;
        match databases.is_sorted_by(|first, second| first < second) {
            true => Ok(databases.into_iter().collect()),
            false => Err(reader.malformed("databases out of order")),
        }
    }
}

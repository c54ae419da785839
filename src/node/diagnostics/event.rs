//! An entry of the flight recorder.

use std::fmt;

use serde::{Deserialize, Serialize};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    /// Unix time on the recording node.
    pub at_ms: u64,
    /// That node's term.
    pub term: u64,
    pub kind: Kind,
    /// The other node involved.
    pub peer: Option<u64>,
    pub text: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Kind {
    Started,
    Term,
    Following,
    LeaderLost,
    PreVote,
    Vote,
    Elected,
    SteppedDown,
    Truncated,
    Snapshot,
    Membership,
    PeerUp,
    PeerLost,
    DiskStalled,
    DiskRecovered,
    /// Recorded by a newer release.
    #[serde(other)]
    Other,
}

/// A line of `RAFT EVENTS`.
impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} [", crate::base::units::timestamp(self.at_ms))?;
        self.kind.serialize(&mut *f)?;
        write!(f, "] term {}: {}", self.term, self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_line_has_the_utc_time_the_kind_and_the_term() {
        let event = Event {
            at_ms: 951_786_245_006,
            term: 8,
            kind: Kind::PeerLost,
            peer: None,
            text: "text".into(),
        };
        assert_eq!(
            event.to_string(),
            "2000-02-29T01:04:05.006Z [peer_lost] term 8: text"
        );
    }
}

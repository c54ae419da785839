//! The commands of a script that inject or end faults.
//!
//! | Command | Effect |
//! | --- | --- |
//! | `isolate NODE…` | Drops the packets between these nodes and all others. The connections stay open. |
//! | `cut FROM TO` | Drops the packets in one direction of a link. |
//! | `heal`, `heal FROM TO` | Ends all cuts, or one. |
//! | `delay FROM TO TIME` | Later packets in that direction take this much longer, and stay in order. |
//! | `reset FROM TO` | Breaks the connection that `FROM` has dialed, which carries its requests and their responses. |
//! | `pause NODE TIME`, `resume NODE` | Suspends the node's process, or ends that early. |
//! | `clock NODE PERCENT` | Its monotonic clock runs faster or slower by this much, as in `+10%` or `-10%`. |
//! | `hang NODE TIME`, `release NODE` | Suspends its disk, or ends that early. |
//! | `hang-install NODE TIME` | It takes this long to store the last chunk of the next snapshot that it receives. |
//! | `tear NODE` | Its disk fails in the middle of the next write. It stays down until `start`. |
//! | `rebuild NODE` | It discards its data, and recovers from the others. |
//! | `discard NODE` | The same for a node that is down, whatever the state of the others. |
//! | `large NODE` | A client sends it a large write, which must cross each link only once. |
//! | `scripts NODE COUNT TIME` | Clients send it scripts that each run for this long. |
//! | `quorum-reads NODE` | Its next process has `raft.read_mode = "quorum"`. |
//! | `crash NODE` | Ends only the process, so that its kernel closes the connections. |
//! | `kill NODE`, `stop NODE`, `start NODE` | Ends the process by a power failure or gracefully, or starts one. |

use super::{micros, number, ppm};
use crate::simulator::disk::End;
use crate::simulator::world::World;

impl World {
    pub(super) fn inject(&mut self, words: &[&str]) -> Result<(), String> {
        self.note_trouble(self.now);
        match *words {
            ["isolate", ref nodes @ ..] => self.isolate(&self.ids_of(nodes)?),
            ["cut", from, to] => self.network.cut(self.id(from)?, self.id(to)?),
            ["heal"] => self.network.heal(),
            ["heal", from, to] => self.network.heal_link(self.id(from)?, self.id(to)?),
            ["delay", from, to, time] => self
                .network
                .slow_link(self.id(from)?, self.id(to)?, micros(time)?),
            ["reset", from, to] => self.break_connection(self.id(from)?, self.id(to)?, None),
            [command, node, ref rest @ ..] => self.inject_at(self.id(node)?, command, rest)?,
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }

    fn inject_at(&mut self, id: u64, command: &str, arguments: &[&str]) -> Result<(), String> {
        match (command, arguments) {
            ("quorum-reads", []) => self.node(id).promises_lease = false,
            ("pause", [time]) => self.pause(id, micros(time)?),
            ("resume", []) => self.resume(id),
            ("clock", [percent]) => self.set_drift(id, ppm(percent)?),
            ("hang", [time]) => {
                let dues = self.node(id).disk.hang(micros(time)?);
                self.expect_disk(id, dues);
            }
            ("release", []) => self.release_disk(id),
            ("hang-install", [time]) => self.node(id).disk.hang_at_last_chunk(micros(time)?),
            ("rebuild", []) => {
                self.node(id).disk.was_asked_to_rebuild = true;
                self.submit(id, "RAFT REBUILD");
            }
            ("discard", []) => self.node(id).disk.discard(),
            ("large", []) => self.submit_large_write(id),
            ("tear", []) => {
                self.node(id).is_retired = true;
                self.node(id).disk.tear_next_write();
            }
            ("scripts", [count, time]) => self.start_slow_scripts(id, number(count)?, micros(time)?),
            ("kill" | "crash" | "stop" | "start", []) => {
                self.node(id).is_retired = command != "start";
                match command {
                    "kill" => self.end(id, End::PowerFailed),
                    "crash" => self.end(id, End::Killed),
                    "stop" => self.begin_to_stop(id),
                    _ => self.on_start(id),
                }
            }
            _ => return Err("unknown command".into()),
        }
        Ok(())
    }
}

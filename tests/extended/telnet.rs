//! The real `telnet` on a pseudo-terminal.

use std::process::Command;

use support::client::Reply;
use support::cluster::Cluster;
use support::tools::require_tool;
use support::wait::{SOON, wait_for};

use crate::terminal::Person;

fn connect() -> Option<(Cluster, Person)> {
    if !require_tool("telnet") {
        return None;
    }
    let cluster = Cluster::start(1);
    let address = cluster.client_address(1);
    // Ctrl-C raises SIGINT only on a controlling terminal.
    let mut command = Command::new("setsid");
    command.args([
        "--ctty",
        "telnet",
        &address.ip().to_string(),
        &address.port().to_string(),
    ]);
    let mut person = Person::runs(&mut command);
    person.sees("Escape character");
    person.types("CLIENT SETNAME telnet\r");
    person.sees("+OK");
    Some((cluster, person))
}

/// Types `keys` and waits until the server has written something to telnet, which may not be visible.
fn negotiate(cluster: &Cluster, person: &mut Person, keys: &str) {
    let written = || {
        let list = format!("{:?}", cluster.call(1, "CLIENT LIST"));
        let (_, fields) = list.split_once("name=telnet").unwrap();
        fields
            .split(' ')
            .find(|field| field.starts_with("tot-net-out="))
            .unwrap()
            .to_string()
    };
    let before = written();
    person.types(keys);
    wait_for("a reply to the negotiation", SOON, || {
        (written() != before).then_some(())
    });
}

#[test]
fn replies_stay_visible_after_ctrl_c_and_ctrl_d_disconnects() {
    let Some((cluster, mut person)) = connect() else {
        return;
    };
    person.types("MULTI\rSET colr\x08or blue\r");
    person.sees("+QUEUED");
    negotiate(&cluster, &mut person, "DEL color\x03");
    person.types("EXEC\r");
    person.sees("*1");
    assert_eq!(cluster.call(1, "GET color"), Reply::text("blue"));
    person.types("\x1b[A\r");
    person.sees("-ERR cursor key");
    person.types("\x04");
    person.sees("Connection closed");
}

#[test]
fn commands_work_after_telnet_asks_for_character_mode() {
    let Some((cluster, mut person)) = connect() else {
        return;
    };
    person.types("\x1d");
    person.sees("telnet> ");
    negotiate(&cluster, &mut person, "mode character\r");
    person.types("ECHO colö\x08or\r");
    person.sees("+color");
}

/// A Synch is sent as TCP urgent data.
#[test]
fn a_synch_leaves_nothing_in_the_line() {
    let Some((_cluster, mut person)) = connect() else {
        return;
    };
    person.types("\x1d");
    person.sees("telnet> ");
    person.types("send synch\rPING\r");
    person.sees("+PONG");
}

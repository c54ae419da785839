//! Gives a new link the state that its proxy has kept.
//!
//! Anyone can pose as a proxy. So the password is verified again, and each part that gives access to data needs
//! the permission for the command that would set it.

use std::sync::{Arc, OnceLock};

use bytes::{Bytes, BytesMut};
use tokio::io::{AsyncRead, AsyncReadExt};
use tokio::time::Instant;

use super::state::link::{Class, Link, Pipe, Point, Resent, Saved, TOPIC_KINDS, Unacknowledged, WaitSoFar};
use super::state::{Context, on_over_budget};
use super::{check, reply};
use crate::base::limits::LOGIN_MAX_BYTES;
use crate::client::commands::login::{Login, Password};
use crate::client::commands::renames::lookup_renamed;
use crate::client::commands::{self, Action, ConnectionAction, Local, Selection, err};
use crate::client::protocol::codec::Protocol;
use crate::client::protocol::reply::{Encoding, Response};
use crate::kv::{Argv, DbIndex, Error, LinkId, Watch, decode_reply};
use crate::node::{Invalidation, Missed};
use crate::wire::link::{CHANGE_MAX_BYTES, Change, Frame, LENGTH_BYTES, Opening};
use crate::wire::link_state::{
    LOGIN, NAMES, Position, SETTINGS, SavedLogin, SavedNames, SavedSettings, SavedTopic, SavedTracking,
    SavedWatch, TOPIC, TRACKING, Value, WATCH,
};

/// No number or offset can overflow from here.
const COUNT_MAX: u64 = 1 << 60;

/// A link that the node has accepted.
pub(super) struct Accepted {
    pub(super) id: LinkId,
    pub(super) pipe: Pipe,
    pub(super) opening: Opening,
    pub(super) opened_at: Instant,
}

/// Reads the state from the start of the link's input, and makes the connection continue from the checkpoint.
pub(super) async fn restore(
    cx: &mut Context<'_>,
    input: &mut (impl AsyncRead + Unpin),
    link: &Accepted,
) -> Result<(), Error> {
    let (opening, last) = (&link.opening, &link.opening.checkpoint);
    let position: Position = decode(&last.position)?;
    if last.answered.max(last.kept) > COUNT_MAX || position.queued > last.answered {
        return Err(malformed());
    }
    let journal = cx.service.node.links().journal();
    if opening.sent > 0 && (last.floor > journal.applied() || journal.has_gap_after(position.seen)) {
        return Err(err("the cluster has lost entries that it had committed"));
    }
    if opening.sent > 0 && cx.service.node.links().was_killed(link.id) {
        return Err(err("the client was killed"));
    }
    let mut missed = position.received.clone().map(Missed::after);
    for _ in 0..opening.entries {
        let max_bytes = if cx.session.access().needs_auth() {
            LOGIN_MAX_BYTES
        } else {
            CHANGE_MAX_BYTES
        };
        let entry = read_entry(input, max_bytes).await.ok_or_else(malformed)?;
        cx.quantum.run(|| ()).await;
        restore_entry(cx, &entry, missed.as_mut()).await?;
    }
    if let Some((subscriber, missed)) = cx.subscriber.as_deref_mut().zip(missed.as_mut()) {
        subscriber.last_received.clone_from(&position.received);
        if !cx
            .quantum
            .complete(|| subscriber.subscription().catch_up(missed))
            .await
        {
            return Err(err(
                "this node no longer has all messages that the subscriber has missed",
            ));
        }
    }
    if let Some(tracking) = &cx.tracking {
        tracking.registration.queue().push(Invalidation::All);
    }
    attach(cx, link, position);
    Ok(())
}

fn attach(cx: &mut Context<'_>, link: &Accepted, position: Position) {
    let (opening, last) = (&link.opening, link.opening.checkpoint.clone());
    let first = last.answered - position.queued;
    let recovered = cx
        .service
        .node
        .links()
        .journal()
        .recover(link.id.token, last.answered, last.floor);
    let anchor = decode_reply(position.anchor).map_or_else(|_| OnceLock::new(), OnceLock::from);
    let resent = Resent::new(opening.sent, recovered);
    let mut pipe = link.pipe.lock();
    (pipe.acknowledged, pipe.recorded_end) = (last.answered, resent.records_end);
    drop(pipe);
    cx.pipeline.start_at(first);
    let pops = cx.service.node.links().journal().pops_of(link.id.token);
    cx.deliveries.on_linked(pops, last.answered);
    cx.confirmation.end();
    cx.session.client().details().db = cx.database.current();
    cx.link = Some(Box::new(Link {
        id: link.id,
        pipe: link.pipe.clone(),
        start: last.kept,
        point: Point {
            offset: last.kept,
            kept: (first, last.kept),
            has_failed: position.has_failed,
            ..Point::default()
        },
        points: Default::default(),
        first_point: first,
        class: Class::Connection,
        resent,
        unacknowledged: Unacknowledged::default(),
        saved: Saved::restored(cx.transaction.watched().len()),
        wait: position.waited_ms.map(|ms| WaitSoFar {
            number: last.answered,
            waited: (ms.saturating_add(opening.age_ms), link.opened_at),
            needs_anchor: false,
            anchor: Arc::new(anchor),
        }),
        last,
        due_at: Some(cx.clock.on_written()),
        members: opening.members,
        hidden_members: None,
    }));
}

async fn read_entry(input: &mut (impl AsyncRead + Unpin), max_bytes: usize) -> Option<Change> {
    let length = input
        .read_u32()
        .await
        .ok()
        .filter(|length| *length as usize <= max_bytes)?;
    let (mut frame, mut rest) = (
        BytesMut::from(&length.to_be_bytes()[..]),
        input.take(length.into()),
    );
    while frame.len() < LENGTH_BYTES + length as usize {
        rest.read_buf(&mut frame).await.ok().filter(|bytes| *bytes > 0)?;
    }
    Change::take(&mut frame).ok()?
}

async fn restore_entry(
    cx: &mut Context<'_>,
    entry: &Change,
    missed: Option<&mut Missed>,
) -> Result<(), Error> {
    let value = entry.value.as_deref().ok_or_else(malformed)?;
    match *entry.key {
        [LOGIN] => log_in(cx, decode(value)?).await,
        [NAMES] => restore_names(cx, decode(value)?),
        [TRACKING] => {
            let SavedTracking { options, is_line } = decode(value)?;
            let action = permitted(cx, &["CLIENT", "TRACKING", "ON"], options)?;
            update_session(cx, action, protocol(is_line))
        }
        [SETTINGS] => restore_settings(cx, decode(value)?),
        [TOPIC, kind, ref name @ ..] => {
            let (name, topic) = (Bytes::copy_from_slice(name), decode(value)?);
            subscribe(cx, kind, name, topic, missed.ok_or_else(malformed)?).await
        }
        [WATCH, ..] => watch(cx, decode(value)?),
        _ => Err(malformed()),
    }
}

pub(super) fn saved_login(saved: SavedLogin) -> Login {
    Login {
        user: saved.user,
        is_named: true,
        password: Password::new(&saved.password),
        is_prepared: false,
    }
}

async fn log_in(cx: &mut Context<'_>, saved: SavedLogin) -> Result<(), Error> {
    let mut login = saved_login(saved);
    check::prepare_login(cx.service, &mut login, cx.session.mode(), &mut cx.confirmation).await?;
    update_session(
        cx,
        Action::Connection(ConnectionAction::Login(login)),
        Protocol::Resp,
    )?;
    cx.refresh_access();
    Ok(())
}

/// Names grant nothing, and `HELLO` sets one without the permission for `CLIENT`.
fn restore_names(cx: &mut Context<'_>, names: SavedNames) -> Result<(), Error> {
    for (command, name) in [
        (&["CLIENT", "SETNAME"][..], names.name),
        (&["CLIENT", "SETINFO", "LIB-NAME"], names.library_name),
        (&["CLIENT", "SETINFO", "LIB-VER"], names.library_version),
    ] {
        let argv = request(command, [name.into()]);
        let action = commands::parse_at(commands::lookup_request(&argv), &argv)?;
        update_session(cx, action, Protocol::Resp)?;
    }
    Ok(())
}

fn restore_settings(cx: &mut Context<'_>, settings: SavedSettings) -> Result<(), Error> {
    let db = permitted_database(cx, settings.db)?;
    cx.database.select(Selection::Checked(db));
    if settings.was_select_rejected {
        cx.database.on_rejected();
    }
    if settings.was_watch_rejected {
        cx.transaction.on_watch_rejected();
    }
    if let Some(tracking) = &mut cx.tracking {
        tracking.is_caching_set = settings.is_caching_set;
    }
    cx.session.restore(settings, cx.service);
    Ok(())
}

async fn subscribe(
    cx: &mut Context<'_>,
    byte: u8,
    name: Bytes,
    topic: SavedTopic,
    missed: &mut Missed,
) -> Result<(), Error> {
    let (kind, _, command) = TOPIC_KINDS
        .into_iter()
        .find(|known| known.1 == byte)
        .ok_or_else(malformed)?;
    let Action::Local(Local::Subscription(change)) = permitted(cx, &[command], [name.clone()])? else {
        return Err(malformed());
    };
    let encoding = Encoding::of(protocol(topic.is_line), cx.session.resp3());
    if reply::change_topics_quietly(cx, encoding, change)
        .await?
        .is_empty()
    {
        return Err(err("the subscription has ended"));
    }
    missed.add_topic(kind, name, topic.since);
    Ok(())
}

fn watch(cx: &mut Context<'_>, saved: SavedWatch) -> Result<(), Error> {
    let (db, action) = (
        permitted_database(cx, saved.db)?,
        permitted(cx, &["WATCH"], [saved.key.clone()])?,
    );
    if let Some(permissions) = cx.session.access().permissions() {
        permissions.check_in(db, &action)?;
    }
    let next_event = cx
        .service
        .node
        .with_history(|history| history.after(saved.since.min(history.newest())));
    let watch = Watch {
        db,
        key: saved.key,
        revision: saved.revision.min(COUNT_MAX),
    };
    succeeded(&cx.transaction.restore_watch(watch, next_event))?;
    cx.update_budget();
    match cx.memory.share.is_within_budget() {
        true => Ok(()),
        false => Err(on_over_budget(cx.service)),
    }
}

fn permitted_database(cx: &Context<'_>, number: u32) -> Result<DbIndex, Error> {
    if number > 0 {
        permitted(cx, &["SELECT"], [number.to_string().into()])?;
    }
    DbIndex::new(number).ok_or_else(DbIndex::out_of_range)
}

/// Parses a request as if the client had sent it.
fn permitted(
    cx: &Context<'_>,
    command: &[&'static str],
    arguments: impl IntoIterator<Item = Bytes>,
) -> Result<Action, Error> {
    let mut argv = request(command, arguments);
    let id = lookup_renamed(&cx.service.node, &mut argv);
    cx.session.access().parse(id, &argv)
}

fn request(command: &[&'static str], arguments: impl IntoIterator<Item = Bytes>) -> Argv {
    command
        .iter()
        .copied()
        .map(Bytes::from)
        .chain(arguments)
        .collect()
}

fn update_session(cx: &mut Context<'_>, action: Action, protocol: Protocol) -> Result<(), Error> {
    match action {
        Action::Connection(action) => succeeded(&cx.update_session(action, protocol)),
        _ => Err(malformed()),
    }
}

fn succeeded(response: &Response) -> Result<(), Error> {
    response.error().cloned().map_or(Ok(()), Err)
}

fn protocol(is_line: bool) -> Protocol {
    if is_line { Protocol::Line } else { Protocol::Resp }
}

fn decode<T: Value>(bytes: &[u8]) -> Result<T, Error> {
    T::from_bytes(bytes).ok_or_else(malformed)
}

fn malformed() -> Error {
    err("the state is malformed, or a later release has saved it")
}

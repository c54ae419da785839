//! Fuzz targets: what clients send, and what they get.

use bytes::{Bytes, BytesMut};
use tokio_util::codec::Decoder;

use crate::base::fuzzing::pieces;
use crate::kv::{Argv, Error, Reply, Write, decode_reply};

use crate::client::commands::{self, Action};
use crate::client::protocol::codec::{Codec, Frame, Limits, ProtocolError};
use crate::client::protocol::reply::{Encoding, Response};

/// Small, so that short inputs reach them.
const LIMITS: Limits = Limits {
    request_max_bytes: 4096,
    set_by: "",
    arguments_max: 64,
    skips_oversized: true,
};

const ENCODINGS: [Encoding; 3] = [Encoding::Line, Encoding::Resp2, Encoding::Resp3];

/// Decodes and parses requests in both protocols, including their errors.
pub fn requests(data: &[u8]) {
    let (pieces, whole) = pieces(data);
    let all = decode_chunks(LIMITS, pieces);
    assert_eq!(
        all,
        decode_chunks(LIMITS, [whole]),
        "the pieces are not the whole"
    );
    for one in all {
        match one {
            Ok(Frame::Request(_, argv)) => request(&argv),
            Ok(Frame::Invalid(message)) | Err(ProtocolError { message, .. }) => {
                refusal(&commands::err(message))
            }
            Ok(Frame::Oversized(request)) => refusal(&commands::err(request.message)),
            Ok(Frame::Negotiation(_) | Frame::EndOfInput) => {}
        }
    }
}

/// Decodes input that arrives in these chunks, up to the first protocol error.
pub(crate) fn decode_chunks<'a>(
    limits: Limits,
    chunks: impl IntoIterator<Item = &'a [u8]>,
) -> Vec<Result<Frame, ProtocolError>> {
    let mut codec = Codec::new(limits);
    let mut buffer = BytesMut::new();
    let mut all = Vec::new();
    for chunk in chunks {
        buffer.extend_from_slice(chunk);
        while let Some(decoded) = codec.decode(&mut buffer).transpose() {
            let is_fatal = decoded.is_err();
            all.push(decoded);
            if is_fatal {
                return all;
            }
        }
    }
    all
}

fn request(argv: &Argv) {
    assert!((1..=LIMITS.arguments_max).contains(&argv.len()));
    match commands::parse(argv) {
        Ok(action) => {
            action.kind();
            let write = match action {
                Action::Write(mutation) => Write::new(mutation, None),
                Action::Retryable(_, mutation) => Write::new(*mutation, None),
                _ => return,
            };
            let mut encoded = Vec::new();
            write.encode(&mut encoded);
            assert_eq!(
                Write::decode(encoded.into()),
                Ok(write),
                "the leader can't read it"
            );
        }
        Err(error) => refusal(&error),
    }
}

/// An error is one line in every encoding.
fn refusal(error: &Error) {
    for encoding in ENCODINGS {
        let mut out = BytesMut::new();
        encoding.put_response(&Response::Reply(Reply::Error(error.clone())), &mut out);
        let text = out.strip_prefix(b"-").and_then(|text| text.strip_suffix(b"\r\n"));
        assert!(text.is_some_and(|text| !text.contains(&b'\n')), "{out:?}");
    }
}

/// The reply that these bytes are between nodes, if they are one, in every encoding.
pub fn answers(data: &[u8]) -> Option<[BytesMut; 3]> {
    let reply = decode_reply(Bytes::copy_from_slice(data)).ok()?;
    Some(ENCODINGS.map(|encoding| {
        let mut out = BytesMut::new();
        encoding.put(&reply, &mut out);
        out
    }))
}

#[cfg(test)]
mod tests {
    use crate::base::fuzzing::play;

    #[test]
    #[ignore = "slow"]
    fn fuzz_cases_for_requests() {
        play(
            include_str!("../../../fuzz/cases/requests.txt"),
            20_000,
            super::requests,
        );
    }
}

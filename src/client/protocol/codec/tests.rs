//! Tests of framing, limits and terminal input.

use futures::{SinkExt, StreamExt};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;
use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

use super::*;
use crate::client::testing::fuzzing::decode_chunks;
use crate::kv::Reply;

const LIMITS: Limits = Limits {
    request_max_bytes: 64,
    set_by: "",
    arguments_max: 8,
    skips_oversized: true,
};

/// Decodes `input`, checks that splitting it across reads makes no difference, and describes each frame.
fn decode(input: &[u8]) -> Vec<String> {
    let whole = decode_chunks(LIMITS, [input]);
    assert_eq!(decode_chunks(LIMITS, input.chunks(1)), whole);
    for at in 0..input.len() {
        assert_eq!(
            decode_chunks(LIMITS, [&input[..at], &input[at..]]),
            whole,
            "split at {at}"
        );
    }
    let describe = |frame: Result<Frame, ProtocolError>| match frame {
        Ok(Frame::Request(protocol, argv)) => {
            assert!(decode_arguments(&argv.text).iter().eq(argv.iter()));
            assert_eq!(
                first_arguments(&argv.text, 2),
                (argv.iter().take(2).collect(), argv.len())
            );
            let argv: Vec<_> = argv
                .iter()
                .map(|argument| argument.escape_ascii().to_string())
                .collect();
            format!(
                "{}{}",
                if protocol == Protocol::Resp { "*" } else { "" },
                argv.join("|")
            )
        }
        Ok(Frame::Invalid(text)) => format!("invalid: {text}"),
        Ok(Frame::Oversized(request)) => format!("skipped {}", request.name.escape_ascii()),
        Ok(Frame::Negotiation(decline)) => format!("{:02x?}", decline.to_bytes()),
        Ok(Frame::EndOfInput) => "end".into(),
        Err(error) => format!("fatal {:?}: {error}", error.protocol),
    };
    whole.into_iter().map(describe).collect()
}

#[test]
fn protocols_mix_and_empty_requests_are_skipped() {
    let input = b"\r\n\nGET a\r\n*1\r\n$4\r\nPING\r\n*0\r\n  \nGET\tit\"\\x41\"\nGET c";
    assert_eq!(decode(input), ["GET|a", "*PING", "GET|itA"]);
}

#[test]
fn decoding_continues_after_an_invalid_line() {
    let all = decode(b"GET \"a\nGET b\n");
    assert!(all[0].starts_with("invalid") && all[0].contains("column 5"));
    assert_eq!(all[1..], ["GET|b"]);
}

#[test]
fn other_protocols_are_fatal() {
    for input in [
        &b"GET / HTTP/1.1\r\n"[..],
        b"POST x\n",
        b"host: a\r\n",
        b"\x16\x03\x01",
        b"\0\0\0\x10",
    ] {
        assert!(decode(input)[0].starts_with("fatal Line"), "{input:?}");
    }
    assert!(decode(b"*1\r\nx")[0].starts_with("fatal Resp: Protocol error: expected '$'"));
}

#[test]
fn a_request_may_be_as_long_as_the_limit_and_no_longer() {
    let line = |len: usize, end: &str| decode(format!("{}{end}", "x".repeat(len)).as_bytes());
    for end in ["\n", "\r\n", "\r\0"] {
        assert_eq!(line(64, end), ["x".repeat(64)]);
        assert_eq!(line(65, end), ["skipped "]);
    }
    assert!(line(65, "").is_empty());
    assert_eq!(line(66, ""), ["skipped "]);
    assert_eq!(decode(b"*1\r\n$65\r\n"), ["skipped "]);
    assert!(decode(b"*1\r\n$50\r\n").is_empty());
}

#[test]
fn decoding_continues_after_an_oversized_request() {
    let requests = "*1\r\n$4\r\nQUIT\r\n".repeat(5);
    for oversized in [
        format!("*4\r\n$3\r\nSET\r\n$1\r\nk\r\n$70\r\n{requests}\r\n$0\r\n\r\n"),
        format!("*9\r\n$3\r\nSET\r\n{}", "$1\r\n\n\r\n".repeat(8)),
        format!(" SET k {}\r\n", "x".repeat(70)),
        format!("SET k \"{}\r\0QUIT\r\0\"\n", "x".repeat(70)),
    ] {
        let all = decode(format!("GET a\n{oversized}{oversized}GET b\n").as_bytes());
        assert_eq!(
            all,
            ["GET|a", "skipped SET", "skipped SET", "GET|b"],
            "{oversized}"
        );
    }
    for len in 55..65 {
        let all = decode(format!("GET a\r\0SET key12 x{}\r\0GET b\r\0", "x".repeat(len)).as_bytes());
        assert_eq!(all, ["GET|a", "skipped SET", "GET|b"], "{len}");
    }
}

#[test]
fn a_skipped_request_is_not_buffered_and_has_a_bound() {
    let chunk = [b'x'; 1000];
    for start in ["*2\r\n$3\r\nGET\r\n$1000000\r\n", "GET "] {
        let (mut codec, mut buffer) = (Codec::new(LIMITS), BytesMut::from(start));
        for n in 0..100 {
            buffer.extend_from_slice(&chunk);
            assert_eq!(codec.decode(&mut buffer).unwrap().is_some(), n == 0);
            assert!(buffer.is_empty());
        }
        assert_eq!(codec.decode_eof(&mut buffer), Ok(None));
    }
    let mut endless = Skip::line(false, SKIPPED_MAX_BYTES - chunk.len());
    assert_eq!(endless.advance(&mut BytesMut::from(&chunk[..])), Ok(false));
    assert!(endless.advance(&mut BytesMut::from("x")).is_err());
}

#[test]
fn broken_framing_in_a_skipped_request_is_fatal() {
    let value = "x".repeat(70);
    for rest in ["ab", "\r\n:1\r\n", "\r\n$-1\r\n", "\r\n$2000000000\r\n"] {
        let all = decode(format!("*3\r\n$3\r\nSET\r\n$70\r\n{value}{rest}PING\n").as_bytes());
        assert!(
            all.len() == 2 && all[1].starts_with("fatal Resp: Protocol error"),
            "{all:?}"
        );
    }
    assert!(decode(format!("POST /{value} HTTP/1.1\r\n").as_bytes())[0].starts_with("fatal Line"));
}

#[test]
fn telnet_options_are_declined_without_waiting_for_a_line() {
    assert_eq!(decode(b"\xff\xf4\xff\xfd\x06"), ["[ff, fc, 06]"]);
    assert_eq!(decode(b"PI\xff\xfb\x27NG\r\n"), ["[ff, fe, 27]", "PING"]);
    let putty = decode(
        b"\xff\xfb\x1f\xff\xfb\x20\xff\xfb\x18\xff\xfb\x27\xff\xfd\x01\xff\xfb\x03\xff\xfd\x03PING\r\n",
    );
    assert_eq!(putty[6..], ["[ff, fc, 03]", "PING"]);
    assert_eq!(decode(b"\xff\xfc\x01\xff\xfe\x03*1\r\n$1\r\na\r\n"), ["*a"]);
}

#[test]
fn invisible_input_is_applied_and_removed() {
    for input in [
        &b"GET color\r\0"[..],
        b"GET color\r\0\r\n",
        b"GET color\r\xff\xf1\n",
        b"GET colr\x08or\n",
        b"\r\0GET \"colr\x7for\"\n",
        b"GET colr\xff\xf7or\n",
        b"\x08x\x08\x7fGET color\n",
        "GET colö€😀\x7f\x7f\x7for\n".as_bytes(),
        b"GET col\xe9\x08\xb0\x08or\n",
        b"DEL a\xff\xf8GET color\n",
        b"DEL a\xff\xf4\xff\xf2GET color\n",
        b"\r\0DEL a\x03DEL b\x15GET shade \x17col\x04or\r\0",
        b"GET col\xff\xfa\x1f\0\r\0\n\xff\xf0or\n",
        b"\xff\xfa\x18\0x\n\xff\xff\xf0\xff\xf0GET color\n",
        b"\xef\xbb\xbf\n\xef\xbb\xbfGET color\n",
        b"GET \x1b[200~color\x1b[201~\n",
        b"GET col\x1b[D\x08\x08\x08or\n",
    ] {
        assert_eq!(decode(input), ["GET|color"], "{}", input.escape_ascii());
    }
    assert_eq!(decode(b"\xff\xf1GET \xff\xff\xf4\n"), [r"GET|\xff\xf4"]);
    assert_eq!(decode(b"\xef\xbb\xbf*1\r\n$1\r\na\r\n"), ["*a"]);
}

#[test]
fn other_bytes_are_data() {
    for value in [
        &b"\xff"[..],
        b"\xff\xff\xf4",
        b"\xff\xfe",
        b"\xff\xfea\0",
        b"\xff\xd8\xff\xed",
        b"\xff\xfa\x01a",
        b"\0\x01\x03\x04\x15\x17",
        b"a\rb",
        b"\x1b[31mred\x1b",
        b"\xef\xbb\xbfa",
    ] {
        for end in [&b"\n"[..], b"\r\n"] {
            assert_eq!(
                decode(&[b"GET ", value, end].concat()),
                [format!("GET|{}", value.escape_ascii())]
            );
        }
    }
    assert_eq!(decode(b"\"a\\x08\\xff\\xf4\\x1b[A\"\n"), [r"a\x08\xff\xf4\x1b[A"]);
    assert_eq!(
        decode(b"*1\r\n$7\r\na\x08\xff\xfd\x06\r\0\r\n"),
        [r"*a\x08\xff\xfd\x06\r\x00"]
    );
}

#[test]
fn quoted_bytes_from_a_script_are_neither_edited_nor_run() {
    for value in [
        &b"\x08\x08\x08\x08\x08\x08\x08DEL a\r\0"[..],
        b"\xff\xf8DEL a\r\0",
        b"\x7fb",
        b"\xff\xfe1\0",
        b"\xff\xfd",
        b"\r\0b",
        b"\x1b[200~",
    ] {
        let all = decode(&[b"SET v \"", value, b"\"\nPING\n"].concat());
        assert!(
            all[0].starts_with("invalid: control sequence inside quotes"),
            "{all:?}"
        );
        assert_eq!(all[1..], ["PING"]);
    }
    assert_eq!(
        decode(b"GET \"\xff\xfa\x1f\"\nPING\n"),
        [r"GET|\xff\xfa\x1f", "PING"]
    );
    assert_eq!(decode(b"GET \"a b\"\r\0"), ["GET|a b"]);
    assert_eq!(decode(b"GET \"\xff\xf4\xff\xfd\x06"), ["[ff, fc, 06]"]);
}

#[test]
fn a_line_with_a_cursor_key_is_rejected() {
    for key in ["[D", "OA", "[3~", "[1;5C"] {
        let all = decode(format!("DEL a\x1b{key}b\nPING\n").as_bytes());
        assert!(all[0].starts_with("invalid: cursor key at column 6"), "{all:?}");
        assert_eq!(all[1..], ["PING"]);
    }
}

#[test]
fn ctrl_d_on_an_empty_line_ends_the_input() {
    assert_eq!(decode(b"PING\n\x04"), ["PING", "end"]);
    assert_eq!(decode(b"\xff\xec"), ["end"]);
}

#[test]
fn invisible_input_does_not_grow_the_buffer() {
    let (mut codec, mut buffer) = (Codec::new(LIMITS), BytesMut::from("GET "));
    for _ in 0..100 {
        buffer.extend_from_slice(b"x\x08\xff\xf1");
        assert_eq!(codec.decode(&mut buffer), Ok(None));
        assert_eq!(buffer, "GET ");
    }
    buffer.extend_from_slice(b"\xff\xfa\x18");
    buffer.resize(5000, b'x');
    assert!(matches!(codec.decode(&mut buffer), Ok(Some(Frame::Oversized(_)))));
    assert!(buffer.is_empty());
}

#[tokio::test]
async fn the_codec_works_with_framed() {
    let (mut client, server) = duplex(64);
    let mut framed = Codec::new(LIMITS).framed(server);
    client.write_all(b"PING\nGET a").await.unwrap();
    client.shutdown().await.unwrap();
    let frames: Vec<_> = framed.by_ref().map(Result::unwrap).collect().await;
    assert!(
        matches!(frames[..], [Frame::Request(..), Frame::Invalid(_)]),
        "{frames:?}"
    );
    framed
        .send((Encoding::Resp2, &Response::Reply(Reply::Nil)))
        .await
        .unwrap();
    drop(framed);
    let mut output = String::new();
    client.read_to_string(&mut output).await.unwrap();
    assert_eq!(output, "$-1\r\n");
}

/// A mix of requests, fragments of requests and control sequences.
fn input() -> impl Strategy<Value = Vec<u8>> {
    let control = prop::sample::select(&b"\xff\xff\xff\xfd\xfa\xf0\xf4\xf7\x1f\x08\x17\r\0\xef\x1b"[..]);
    let fragment = prop_oneof![
        Just(b"*2\r\n$3\r\nGET\r\n$1\r\na\r\n".to_vec()),
        Just(b"GET \"a b\"\r\n".to_vec()),
        Just(b"SET a 'x\n".to_vec()),
        Just(b"\xef\xbb\xbf".to_vec()),
        "[*$0-9a{\r\n\"' ]{0,12}".prop_map(String::into_bytes),
        prop::collection::vec(control, 0..8),
        prop::collection::vec(any::<u8>(), 0..8),
    ];
    prop::collection::vec(fragment, 0..12).prop_map(|fragments| fragments.concat())
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(854), cases: 2000, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "slow"]
    fn read_boundaries_make_no_difference(input in input(), size in 1usize..9) {
        prop_assert_eq!(decode_chunks(LIMITS, input.chunks(size)), decode_chunks(LIMITS, [&input[..]]));
    }
}

//! The deadline for the first login.

use std::io;
use std::pin::pin;
use std::sync::Arc;

use futures::FutureExt;
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt};
use tokio_util::sync::CancellationToken;

use super::event_loop::Connection;
use super::state::timed_out;

const TOO_LATE: &[u8] = b"-NOAUTH no login within auth.login_timeout; closing the connection\r\n";

impl<S: AsyncRead + AsyncWrite + Unpin> Connection<'_, S> {
    /// Runs the connection, but ends it if it has never logged in by the deadline, whatever else it is doing.
    pub(super) async fn run_with_login_deadline(&mut self, shutdown: &CancellationToken) -> io::Result<()> {
        let (service, session) = (self.cx.service, &self.cx.session);
        let client = Arc::clone(session.client());
        let limit = service.login_timeout().filter(|_| session.access().needs_auth());
        {
            let mut run = pin!(self.run(shutdown));
            if let Some(limit) = limit
                && let Some(ended) = Box::pin(service.pauses.timeout(limit, &mut run)).await
            {
                return ended;
            }
            let has_logged_in = client.details().has_logged_in;
            if limit.is_none() || has_logged_in || !service.users.are_configured() {
                return run.await;
            }
        }
        service.failed_logins().on_timed_out();
        if self.cx.output.unsent().is_empty() {
            // Best effort: a client that does not read must not keep the connection open.
            let _ = self.writer.socket.stream.write_all(TOO_LATE).now_or_never();
        }
        Err(timed_out("no login in time"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt, DuplexStream, duplex};
    use tokio::time::timeout;

    use super::*;
    use crate::client::acl::password::CHEAP_HASH;
    use crate::client::testing::fake::Fake;
    use crate::client::{Ends, Options, PasswordHash, Rule, User, serve_connection};

    fn with_user(password: PasswordHash) -> Fake {
        let user = User::new(
            "app",
            password,
            vec!["*".into()],
            vec![Rule::parse("+@all").unwrap()],
        );
        let options = Options {
            users: Some(vec![user]),
            ..Options::default()
        };
        Fake::start(options, Duration::ZERO)
    }

    async fn connect(fake: &Fake, requests: &str) -> DuplexStream {
        let (mut client, server) = duplex(4096);
        client.write_all(requests.as_bytes()).await.unwrap();
        let ends = Ends {
            client: "client:1".into(),
            local: String::new(),
        };
        tokio::spawn(serve_connection(
            fake.service.clone(),
            server,
            ends,
            fake.shutdown.clone(),
        ));
        client
    }

    async fn read_all(mut client: DuplexStream) -> String {
        let mut replies = String::new();
        let read = timeout(Duration::from_secs(60), client.read_to_string(&mut replies));
        read.await.unwrap().unwrap();
        replies
    }

    #[tokio::test]
    async fn pipelined_requests_wait_for_a_slow_login() {
        for login in ["AUTH app", "HELLO 2 AUTH app"] {
            let fake = with_user(PasswordHash::parse(CHEAP_HASH).unwrap());
            let requests = format!("{login} guess\nINCR n\n{login} secret\nINCR n\n{login} guess\n");
            let replies = fake.talk(requests).await;
            let codes: Vec<&str> = replies
                .lines()
                .filter_map(|line| line.split(' ').next())
                .collect();
            assert!(codes.starts_with(&["-WRONGPASS", "-NOAUTH"]), "{replies}");
            assert!(codes.ends_with(&[":1", "-WRONGPASS"]), "{replies}");
            assert_eq!(fake.service.failed_logins().rejected(), 2);
        }
    }

    #[tokio::test]
    async fn only_connections_that_never_logged_in_are_closed() {
        let fake = with_user(PasswordHash::of(b"secret"));
        fake.service.set_login_timeout(Duration::from_millis(20));
        let mut pooled = connect(&fake, "AUTH app secret\nRESET\n").await;
        for requests in ["", "AUTH app guess\n", "*3\r\n$4\r\nAU"] {
            let replies = read_all(connect(&fake, requests).await).await;
            assert!(replies.as_bytes().ends_with(TOO_LATE), "{replies}");
        }
        pooled.write_all(b"QUIT\n").await.unwrap();
        assert_eq!(read_all(pooled).await, "+OK\r\n+RESET\r\n+OK\r\n");
        assert_eq!(fake.service.failed_logins().timed_out(), 3);
    }
}

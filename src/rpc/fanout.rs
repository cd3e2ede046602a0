//! `call_all` lets one thread call several peers at the same time.
//!
//! It sends all calls before it waits for the first reply, so it needs no extra threads. A generated
//! client sends a call and receives the reply in a single method, and [`SplitClient`] separates these
//! two steps.

use std::io::{self, ErrorKind};
use std::time::Duration;

use thrift::protocol::{TBinaryInputProtocol, TBinaryOutputProtocol};
use thrift::{TThriftClient, TransportErrorKind};

use crate::base::error::Error;
use crate::base::location::Location;
use crate::rpc::binary::set_sequence;
use crate::rpc::message::{Input, Output};
use crate::rpc::pool::{Pool, PooledConnection};
use crate::sys::{Instant, wait_readable};

/// The input of a client that only sends.
pub type EmptyInput = TBinaryInputProtocol<io::Empty>;

/// The output of a client that only receives.
pub type SinkOutput = TBinaryOutputProtocol<io::Sink>;

/// Two generated clients that share one connection. The *sender* has an empty input, and the *receiver*
/// discards its output. Every call is made on both clients, so that their sequence numbers stay in
/// step. The arguments that are passed to the receiver do not matter.
pub struct SplitClient<S, R> {
    sender: S,
    receiver: R,
    send_encoded: Box<SendEncoded>,
}

type SendEncoded = dyn Fn(&[u8]) -> io::Result<()> + Send + Sync;

impl<S, R> SplitClient<S, R> {
    /// Splits a connection. `sender` and `receiver` are constructors of the generated client.
    pub fn new(
        sender: impl FnOnce(EmptyInput, Output) -> S,
        receiver: impl FnOnce(Input, SinkOutput) -> R,
        (input, output): (Input, Output),
    ) -> SplitClient<S, R> {
        SplitClient {
            send_encoded: Box::new(output.transport.call_sender()),
            sender: sender(TBinaryInputProtocol::new(io::empty(), true), output),
            receiver: receiver(input, TBinaryOutputProtocol::new(io::sink(), true)),
        }
    }

    /// Sends a call without waiting for its reply.
    ///
    /// # Errors
    /// It could not be sent.
    pub fn send<T>(
        &mut self,
        call: impl FnOnce(&mut S) -> thrift::Result<T>,
    ) -> thrift::Result<()> {
        match call(&mut self.sender) {
            // The call was sent, and reading the reply from the empty input failed as expected.
            Err(thrift::Error::Transport(e)) if e.kind == TransportErrorKind::EndOfFile => Ok(()),
            other => other.map(|_| ()),
        }
    }

    /// Works like [`send`](SplitClient::send) for a call that is already encoded. Fills in its sequence number.
    pub(crate) fn send_encoded(&mut self, call: &mut [u8]) -> thrift::Result<()>
    where
        S: TThriftClient,
    {
        set_sequence(self.sender.increment_sequence_number(), call);
        Ok((self.send_encoded)(call)?)
    }

    /// Receives the reply to the call that was sent. `call` must call the same method, with any
    /// arguments.
    ///
    /// # Errors
    /// Returns the error of the call.
    pub fn receive<T>(
        &mut self,
        call: impl FnOnce(&mut R) -> thrift::Result<T>,
    ) -> thrift::Result<T> {
        call(&mut self.receiver)
    }
}

/// Makes one call to each of `locations` at the same time. `send` sends the call for an index into
/// `locations`, and `receive` receives its reply. `done` is called with each index and result as soon
/// as the result is known.
///
/// Blocks for the pool's timeouts, plus one connect timeout for each location that has no idle
/// connection. Such locations are called last. Once a reply has started to arrive, it is read
/// completely before any other reply. As with [`Pool::call`], use this only for methods that are safe
/// to repeat.
pub fn call_all<C, T>(
    pool: &Pool<C>,
    locations: &[Location],
    send: impl Fn(&mut C, usize) -> thrift::Result<()>,
    receive: impl Fn(&mut C, usize) -> thrift::Result<T>,
    done: impl FnMut(usize, Result<T, Error>),
) {
    let timeout = |_| pool.timeouts.reply;
    call_all_until(None, timeout, pool, locations, send, receive, done);
}

/// Works like [`call_all`], but gives up on the calls whose replies have not started to arrive by `cutoff`. `done` is
/// not called for them, and their peers may still execute them.
///
/// `timeout` says how long the reply for an index may take to start arriving, in place of the pool's timeout.
pub(crate) fn call_all_until<C, T>(
    cutoff: Option<Instant>,
    timeout: impl Fn(usize) -> Duration,
    pool: &Pool<C>,
    locations: &[Location],
    send: impl Fn(&mut C, usize) -> thrift::Result<()>,
    receive: impl Fn(&mut C, usize) -> thrift::Result<T>,
    mut done: impl FnMut(usize, Result<T, Error>),
) {
    if let ([only], None) = (locations, cutoff)
        && timeout(0) == pool.timeouts.reply
    {
        let result = pool.call(only, |client| {
            send(client, 0)?;
            receive(client, 0)
        });
        return done(0, result);
    }
    let send_on = |index: usize, connection: Result<PooledConnection<C>, Error>| {
        let mut connection = connection?;
        while let Err(e) = send(&mut connection.client, index) {
            connection = pool.replace(connection, e)?;
        }
        Ok((index, connection, Instant::now() + timeout(index)))
    };
    let mut in_flight = Vec::new();
    let mut indexes: Vec<usize> = (0..locations.len()).collect();
    indexes.sort_by_key(|index| !pool.has_idle(&locations[*index]));
    for index in indexes {
        match send_on(index, pool.checkout(&locations[index])) {
            Ok(call) => in_flight.push(call),
            Err(e) => done(index, Err(e)),
        }
    }
    while !in_flight.is_empty() {
        let ready = poll_ready(&in_flight, cutoff);
        if ready.is_empty() && cutoff.is_some_and(|cutoff| cutoff <= Instant::now()) {
            for (_, connection, _) in in_flight {
                pool.checkin(connection, false);
            }
            return;
        }
        for (at, is_readable) in ready {
            let (index, mut connection, _) = in_flight.swap_remove(at);
            let received = if is_readable {
                receive(&mut connection.client, index)
            } else {
                Err(io::Error::new(ErrorKind::TimedOut, "timed out").into())
            };
            let failed = match received {
                Ok(reply) => {
                    pool.checkin(connection, true);
                    done(index, Ok(reply));
                    continue;
                }
                Err(e) => pool.replace(connection, e),
            };
            match send_on(index, failed) {
                Ok(call) => in_flight.push(call),
                Err(e) => done(index, Err(e)),
            }
        }
    }
}

/// A call that was sent: its index, the connection, and when its reply times out.
type InFlight<C> = (usize, PooledConnection<C>, Instant);

/// Blocks until the reply to some call starts to arrive, or until a call's deadline or `cutoff` passes. Returns the
/// positions of these calls in descending order, each with true if its reply is readable and false if
/// it timed out.
fn poll_ready<C>(in_flight: &[InFlight<C>], cutoff: Option<Instant>) -> Vec<(usize, bool)> {
    let deadlines = in_flight.iter().map(|(_, _, deadline)| *deadline);
    let first = deadlines.chain(cutoff).min().unwrap_or_else(Instant::now);
    loop {
        let streams = in_flight.iter().map(|(_, call, _)| &*call.stream.tcp);
        let polled = wait_readable(streams, first.saturating_duration_since(Instant::now()));
        if matches!(&polled, Err(e) if e.kind() == ErrorKind::Interrupted) {
            continue;
        }
        let now = Instant::now();
        let state = |at: usize| match &polled {
            // If polling fails, a read reports it within the stream's own timeout.
            Err(_) => Some((at, true)),
            Ok(is_readable) if is_readable[at] => Some((at, true)),
            _ => (now >= in_flight[at].2).then_some((at, false)),
        };
        return (0..in_flight.len()).rev().filter_map(state).collect();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::locator::{BaseSyncClient, TBaseSyncClient};
    use crate::rpc::dialer::{Dialer, Timeouts};
    use std::io::{Read, Write};
    use std::net::TcpListener;
    use std::thread;

    type Pinger =
        SplitClient<BaseSyncClient<EmptyInput, Output>, BaseSyncClient<Input, SinkOutput>>;

    /// For each ping of a connection the delay of its reply. After the last one the peer
    /// closes the connection.
    type Delays = Vec<Duration>;

    /// A peer with these delays on its first connection and none on others.
    fn peer(first: Delays) -> Location {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        thread::spawn(move || {
            let others = std::iter::repeat(vec![Duration::ZERO; 10]);
            let all = std::iter::once(first).chain(others);
            for (stream, delays) in listener.incoming().zip(all) {
                let mut stream = stream.unwrap();
                for delay in delays {
                    let mut ping = [0; 17];
                    if stream.read_exact(&mut ping).is_err() {
                        break;
                    }
                    thread::sleep(delay);
                    // A reply without a value is the call with another message type.
                    ping[3] = 2;
                    if stream.write_all(&ping).is_err() {
                        break;
                    }
                }
            }
        });
        Location::new("127.0.0.1", port).unwrap()
    }

    fn pool() -> Pool<Pinger> {
        let timeouts = Timeouts {
            connect: Duration::from_secs(5),
            reply: Duration::from_secs(4),
        };
        let split = |input, output| {
            SplitClient::new(BaseSyncClient::new, BaseSyncClient::new, (input, output))
        };
        Pool::new(Dialer::default(), split, timeouts)
    }

    /// The results of pings, in the order in which they were known.
    fn ping(pool: &Pool<Pinger>, peers: &[Location]) -> Vec<(usize, Result<(), Error>)> {
        let mut results = Vec::new();
        let send = |peer: &mut Pinger, _| peer.send(TBaseSyncClient::ping);
        let receive = |peer: &mut Pinger, _| peer.receive(TBaseSyncClient::ping);
        call_all(pool, peers, send, receive, |index, result| {
            results.push((index, result));
        });
        results
    }

    const NONE: Duration = Duration::ZERO;
    const SHORT: Duration = Duration::from_secs(1);
    const TOO_LONG: Duration = Duration::from_mins(1);

    #[test]
    fn a_slow_peer_delays_no_other_and_a_silent_one_times_out() {
        let delays = [TOO_LONG, SHORT, NONE].map(|second| vec![NONE, second, NONE]);
        let peers = delays.map(peer);
        let pool = pool();
        let first = ping(&pool, &peers);
        assert!(first.iter().all(|(_, result)| result.is_ok()), "{first:?}");
        let second = ping(&pool, &peers);
        let order: Vec<usize> = second.iter().map(|(index, _)| *index).collect();
        assert_eq!(order, [2, 1, 0]);
        assert!(second[0].1.is_ok() && second[1].1.is_ok(), "{second:?}");
        assert!(matches!(&second[2].1, Err(Error::Timeout(at, _)) if *at == peers[0]));
    }

    #[test]
    fn a_connection_that_its_peer_closed_is_replaced() {
        let peers = [vec![NONE], vec![NONE; 10], vec![NONE]].map(peer);
        let pool = pool();
        for round in 0..5 {
            let results = ping(&pool, &peers);
            assert_eq!(results.len(), 3);
            assert!(
                results.iter().all(|(_, result)| result.is_ok()),
                "{round}: {results:?}"
            );
        }
    }

    #[test]
    fn a_peer_that_is_gone_is_reported_beside_those_that_reply() {
        let gone = Location::new("127.0.0.1", 1).unwrap();
        let peers = [peer(vec![NONE; 10]), gone, peer(vec![NONE; 10])];
        let pool = pool();
        for _ in 0..3 {
            let mut results = ping(&pool, &peers);
            results.sort_by_key(|(index, _)| *index);
            assert!(results[0].1.is_ok() && results[2].1.is_ok());
            assert!(
                matches!(results[1].1, Err(Error::Refused(..))),
                "{results:?}"
            );
        }
    }
}

//! `Report`: what a Sentinel tells the other members about itself.

use std::fmt;

use crate::base::location::Location;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Report {
    /// Where clients reach the node's Redis port. Nodes that advertise the same address count as one.
    pub address: Location,
    pub state: State,
    /// The number of the latest election that the node knows.
    pub epoch: u64,
    pub run_id: String,
    pub sentinel_port: Option<u16>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum State {
    Master,
    Replica,
    Down,
}

impl State {
    fn word(self) -> &'static str {
        match self {
            State::Master => "master",
            State::Replica => "replica",
            State::Down => "down",
        }
    }
}

impl Report {
    /// Parses the text that `to_string` returns. Later versions may add words.
    pub fn parse(text: &[u8]) -> Option<Report> {
        match Vec::from_iter(str::from_utf8(text).ok()?.split(' '))[..] {
            [address, word, epoch, run_id, sentinel_port, ..] => Some(Report {
                address: address.parse().ok()?,
                state: [State::Master, State::Replica, State::Down]
                    .into_iter()
                    .find(|state| state.word() == word)?,
                epoch: epoch.parse().ok()?,
                run_id: run_id.into(),
                sentinel_port: sentinel_port.parse().ok().filter(|port| *port != 0),
            }),
            _ => None,
        }
    }

    pub fn is_down(&self) -> bool {
        self.state == State::Down
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Report {
            address,
            epoch,
            run_id,
            ..
        } = self;
        let (state, port) = (self.state.word(), self.sentinel_port.unwrap_or(0));
        write!(f, "{address} {state} {epoch} {run_id} {port}")
    }
}

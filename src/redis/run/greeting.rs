//! `Greeting`: what an origin tells each new leader, which knows nothing about its clients.
//!
//! The leader takes all greetings before the first request of its epoch, so no message and no item slips through.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use serde_bytes::ByteBuf;

use crate::base::encoding::encode;
use crate::redis::state::service::Service;
use crate::store::log::Body;

#[derive(Serialize, Deserialize)]
pub(super) struct Greeting {
    /// Each client with the name of a subscription.
    pub subscriptions: Vec<(i64, ByteBuf)>,
    /// The [`Message::Waiting`](super::steps::Message::Waiting) of each command that is still waiting.
    pub waiters: Vec<ByteBuf>,
    /// A member that has fewer scripts gets all of the leader's.
    pub scripts: usize,
}

impl Greeting {
    pub fn of(service: &Service) -> Body {
        let subscriptions = service.hub.subscriptions().into_iter();
        let greeting = Greeting {
            subscriptions: subscriptions
                .map(|(client, name)| (client, name.into()))
                .collect(),
            waiters: service
                .blocked
                .registrations()
                .into_iter()
                .map(ByteBuf::from)
                .collect(),
            scripts: service.scripts.len(),
        };
        Arc::new(encode(&greeting).into())
    }
}

//! Opens and serves the links of each epoch.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use log::debug;

use super::{Log, TICK};
use crate::rpc::stream::Stream;
use crate::store::consensus::layout::Seat;
use crate::store::local::{Epoch, Room};
use crate::store::log::link::{Link, Reader};
use crate::store::log::message::Message;
use crate::sys::Instant;

/// How long the leader keeps a link of an epoch that it has not heard of yet.
const EARLY_LINK: Duration = Duration::from_secs(1);

impl Log {
    /// Serves the link that another member has opened, until it fails. Blocks.
    pub fn accept(self: &Arc<Self>, stream: Stream) -> io::Result<()> {
        let link = Link::new(stream)?;
        let mut reader = link.reader();
        if let Message::Introduction {
            epoch: (identity, id),
            seat,
        } = reader.next()?
            && let Some(epoch) = self.local.wait_for_epoch(id, Instant::now() + EARLY_LINK)
            && (epoch.layout.identity, epoch.seat) == (identity, Some(epoch.layout.leader))
            && seat < epoch.size()
        {
            self.serve((&epoch, seat), &link, reader);
        }
        Ok(())
    }

    /// Keeps a link to the leader open until the epoch is over. Blocks.
    pub(super) fn follow(self: &Arc<Self>, epoch: &Epoch, seat: Seat) {
        let (dialer, leader) = (
            self.node.member_dialer().for_slow_links(),
            epoch.layout.leader,
        );
        while !epoch.is_over() {
            match Link::dial(&dialer, epoch.location(leader)) {
                Ok(link) => {
                    let name = (epoch.layout.identity, epoch.id);
                    link.push(Message::Introduction { epoch: name, seat });
                    link.flush();
                    self.serve((epoch, leader), &link, link.reader());
                    // The fault may lie with the node that has relayed the link.
                    let relay = dialer.detours().get(epoch.location(leader)).cloned();
                    if let Some(relay) = relay.filter(|_| !epoch.is_over()) {
                        self.node.request_review(&relay);
                    }
                }
                Err(e) if e.is_unreachable() => {
                    self.node.report_unreachable(epoch.location(leader), &e)
                }
                Err(e) => debug!("cannot open a link to the leader: {e}"),
            }
            if self.stopped.wait_for(TICK / 2) {
                return;
            }
        }
    }

    /// Reads from a link until it fails. The link replaces any earlier one to its peer.
    fn serve(
        self: &Arc<Self>,
        (epoch, peer): (&Epoch, Seat),
        link: &Arc<Link>,
        mut reader: Reader,
    ) {
        let writer = link.clone();
        self.spawn("log link", move |_| writer.write_leftovers());
        self.guard(|| {
            let is_current = self.step_in(epoch, |state| {
                state
                    .links
                    .insert(peer, link.clone())
                    .inspect(|earlier| earlier.close());
                // The last link may have lost this member's report.
                if let Some(own) = epoch.seat {
                    state.rooms[own] = Room::default();
                }
                state.core.on_link(peer, true);
            });
            // `stop` and the next epoch have missed this link if they came first.
            while is_current.is_some() && !self.stopped.is_requested() {
                let messages = match reader.next_batch() {
                    Ok(messages) => messages.into_iter(),
                    Err(e) => return debug!("a link of the log has ended: {e}"),
                };
                self.step_in(epoch, |state| {
                    for message in messages {
                        match message {
                            Message::Room(room) => state.set_room(peer, room),
                            _ => state.core.on_message(peer, message),
                        }
                    }
                });
            }
        });
        link.close();
        let has_ended = self.step_in(epoch, |state| {
            let is_last = state
                .links
                .get(&peer)
                .is_some_and(|it| Arc::ptr_eq(it, link));
            if is_last {
                state.links.remove(&peer);
                state.core.on_link(peer, false);
            }
            is_last && !state.core.is_sealed()
        });
        if has_ended == Some(true) && !self.stopped.is_requested() {
            self.node.report_slow(epoch.location(peer));
        }
    }
}

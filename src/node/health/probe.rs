//! A single probe of a member: the calls that an examiner makes, and the member's answer.

use std::time::Duration;

use log::debug;

use super::diagnosis::{Answer, Sample, Space};
use super::timing::PROBE_TIMEOUT;
use crate::base::error::Error;
use crate::base::location::Location;
use crate::locator::{HealthProbeReply, LocatorSyncClient, TBaseSyncClient, TLocatorSyncClient};
use crate::node::Node;
use crate::rpc::dialer::Timeouts;
use crate::sys::Instant;

/// The size of the large message, in each direction. It is larger than a jumbo frame, so that a link which
/// loses full-sized packets loses it, but small enough for the initial window of a TCP connection.
const PADDING: usize = 12_000;

/// What a service measures about itself for the health checks. Its peers compare these values with their own.
#[derive(Debug, Clone, Copy, Default)]
#[non_exhaustive]
pub struct Vitals {
    /// How long a write currently waits for the disk. Zero if writes do not wait for a disk.
    pub sync_time: Duration,
    /// True while the service is moving much data to or from other members. Only gross faults count then.
    pub is_transferring: bool,
    /// True if the service has the disk space to take over from a member whose disk is full.
    pub(crate) has_spare_room: bool,
}

impl Node {
    /// Probes `member` over a new, direct connection. Blocks for a few [`PROBE_TIMEOUT`]s at most.
    pub(super) fn probe_health(&self, member: &Location) -> Sample {
        let sample = self.take_sample(member);
        if member == self.location() && sample.is_delayed() {
            self.decide(|membership, _| membership.report_own_delay());
        }
        sample
    }

    fn take_sample(&self, member: &Location) -> Sample {
        let timeouts = Timeouts {
            connect: PROBE_TIMEOUT,
            reply: PROBE_TIMEOUT,
        };
        let started = Instant::now();
        let dialer = self.member_dialer();
        let mut client = match dialer.connect(timeouts, LocatorSyncClient::new, member) {
            Ok(client) => client,
            // This process lacks a resource, which says nothing about the member.
            Err(Error::Io(_)) => return Sample::Unknown,
            Err(_) => return Sample::NoConnection,
        };
        if client.ping().is_err() {
            return Sample::NoReply;
        }
        // A member may be in another region, which is no fault. Its distance is the time of the fastest
        // exchange with it, so a member that has become slow since it joined is not excused.
        let fastest = self.read(|membership| membership.fastest_exchange(member));
        let distance = if member == self.location() {
            Duration::ZERO
        } else {
            fastest.unwrap_or(started.elapsed())
        };
        match client.health_probe(vec![0; PADDING]) {
            Ok(reply) => Sample::Answered(Answer {
                duration: started.elapsed(),
                // An exchange takes two round trips and a probe takes three. TLS adds one to each. Twice the
                // time of an exchange therefore covers a probe.
                delay: started.elapsed().saturating_sub(distance * 2),
                sync_time: Duration::from_micros(reply.sync_micros.unwrap_or(0).max(0) as u64),
                is_isolated: reply.is_isolated.unwrap_or(false),
                is_transferring: reply.is_transferring.unwrap_or(false),
                space: match (reply.is_disk_full, reply.has_spare_room) {
                    (Some(true), _) => Space::Full,
                    (_, Some(true)) => Space::Ample,
                    _ => Space::Limited,
                },
            }),
            Err(thrift::Error::Transport(_)) => Sample::NoLargeReply,
            Err(e) => {
                debug!("a health probe has failed: {}", Error::of_call(member, e));
                Sample::Unknown
            }
        }
    }

    /// Answers a probe.
    pub(crate) fn answer_probe(&self, mut padding: Vec<u8>, vitals: Vitals) -> HealthProbeReply {
        padding.truncate(PADDING);
        let sync_micros = vitals.sync_time.as_micros() as i64;
        HealthProbeReply {
            padding: Some(padding),
            sync_micros: Some(sync_micros),
            is_isolated: Some(!self.has_contact()),
            is_transferring: Some(vitals.is_transferring),
            is_disk_full: Some(self.is_disk_full()),
            has_spare_room: Some(vitals.has_spare_room),
        }
    }

    /// Returns the generation of `member`, or `None` if it is unknown.
    pub(super) fn generation_of(&self, member: &Location) -> Option<i64> {
        self.read(|membership| {
            let record = membership.members().find(|it| it.location == *member)?;
            Some(record.generation)
        })
    }
}

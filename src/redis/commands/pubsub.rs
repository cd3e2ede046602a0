//! The commands of pub/sub.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::definition::Handler::{Publish, Server, Subscribe, Unsubscribe};
use super::definition::{ANY, Caller, Command, Context, Place, ServerCommand, command};
use super::rights::{Rights, matching};
use crate::auth::{Action, Names, Right};
use crate::diststore::{BusMessage, BusTopic};
use crate::node::redis_errors::Refusal;
use crate::protocol::limits::MAX_KEY;
use crate::redis::engine::Engine;
use crate::redis::pubsub::broadcast;
use crate::redis::pubsub::names::{Kind, unpack};
use crate::redis::state::client::Client;
use crate::redis::state::service::Service;
use crate::redis::wire::arguments::is;
use crate::redis::wire::glob;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::{Outcome, Reply};
use crate::redis::workers::Effort;

#[rustfmt::skip]
pub(super) const COMMANDS: &[Command] = &[
    command("publish", 3, "channel,message", Publish(Kind::Channel)),
    command("spublish", 3, "channel,message", Publish(Kind::Shard)),
    command("subscribe", -2, "channel,[channel ...]", Subscribe(Kind::Channel)),
    command("psubscribe", -2, "pattern,[pattern ...]", Subscribe(Kind::Pattern)),
    command("ssubscribe", -2, "channel,[channel ...]", Subscribe(Kind::Shard)),
    command("unsubscribe", -1, "[channel ...]", Unsubscribe(Kind::Channel)),
    command("punsubscribe", -1, "[pattern ...]", Unsubscribe(Kind::Pattern)),
    command("sunsubscribe", -1, "[channel ...]", Unsubscribe(Kind::Shard)),
    command("pubsub", -2, "CHANNELS|NUMSUB|NUMPAT|SHARDCHANNELS|SHARDNUMSUB,[argument ...]", Server(ServerCommand {
        subcommands: &[
            ("channels", 0, 1), ("numsub", 0, ANY), ("numpat", 0, 0), ("shardchannels", 0, 1), ("shardnumsub", 0, ANY),
        ],
        requires: inspect_right, effort: Effort::Unlimited, place: Place::Leader,
        also_for: &[Caller::Script], run: inspect,
    })),
];

/// The bytes that a publication takes in addition to its channel and its payload.
pub(crate) const MESSAGE_OVERHEAD: usize = 128;

/// Runs `SUBSCRIBE` or a relative with this name. Each confirmation is a reply of its own.
pub(crate) fn subscribe(
    client: &mut Client,
    output: &mut Output,
    (name, kind): (&'static str, Kind),
    texts: &[&[u8]],
) -> Result<(), Reply> {
    for text in texts {
        check(kind, text)?;
    }
    client.pin()?;
    let resp = client.resp;
    client.with_subscriber(|subscriber| {
        subscriber.check_room(texts)?;
        for text in texts {
            subscriber.add(kind, text);
            output.push(
                &confirmation(name, Some(text), subscriber.count(kind)),
                resp,
            );
        }
        output.count(name);
        Ok(())
    })
}

/// Runs `UNSUBSCRIBE` or a relative in the same way.
pub(crate) fn unsubscribe(
    client: &mut Client,
    output: &mut Output,
    (name, kind): (&'static str, Kind),
    texts: &[&[u8]],
) {
    let resp = client.resp;
    client.with_subscriber(|subscriber| {
        let mut texts: Vec<Vec<u8>> = texts.iter().map(|text| text.to_vec()).collect();
        if texts.is_empty() {
            texts = subscriber.all(kind);
        }
        let mut confirmations = Vec::new();
        for text in &texts {
            subscriber.remove(kind, text);
            confirmations.push(confirmation(name, Some(text), subscriber.count(kind)));
        }
        if texts.is_empty() {
            confirmations.push(confirmation(name, None, subscriber.count(kind)));
        }
        // After the last confirmation, a client would take a message for the reply to its next command.
        for message in subscriber.inbox.take(usize::MAX) {
            message.add_to(output, resp);
        }
        for confirmation in confirmations {
            output.push(&confirmation, resp);
        }
    });
    output.count(name);
}

fn confirmation(name: &str, text: Option<&[u8]>, count: usize) -> [Reply; 3] {
    let text = text.map_or(Reply::Nil, |text| Reply::Bytes(text.into()));
    [Reply::string(name), text, Reply::Integer(count as i64)]
}

/// Returns the message that carries out `PUBLISH` or `SPUBLISH`.
pub(crate) fn publication(
    service: &Service,
    kind: Kind,
    arguments: &[&[u8]],
) -> Result<Arc<BusMessage>, Reply> {
    check_publication(service, kind, arguments)?;
    let name = kind.name(arguments[0]);
    Ok(broadcast::message(BusTopic::PUBLISH, &name, arguments[1]))
}

/// Checks the arguments of `PUBLISH` or `SPUBLISH`.
pub(crate) fn check_publication(
    service: &Service,
    kind: Kind,
    arguments: &[&[u8]],
) -> Result<(), Reply> {
    let (channel, payload, max) = (arguments[0], arguments[1], service.store.max_payload());
    check(kind, channel)?;
    if payload.len() > max {
        return Err(Reply::refused(
            Refusal::OverLimit,
            format!("a message may have at most {max} bytes"),
        ));
    }
    Ok(())
}

fn inspect_right<'a>(rights: &Rights<'_>, arguments: &[&'a [u8]]) -> Option<Right<'a>> {
    match arguments {
        [verb] if is(verb, "numpat") => rights.need(Right::Monitor),
        [verb, channels @ ..] if is(verb, "numsub") || is(verb, "shardnumsub") => {
            rights.need_each(Action::Subscribe, channels)
        }
        [_, pattern] => rights.need(Right::To(Action::Subscribe, matching(pattern))),
        _ => rights.need(Right::To(Action::Subscribe, Names::ALL)),
    }
}

/// Runs `PUBSUB`.
fn inspect(Context { service, .. }: &Context<'_>, arguments: &[&[u8]]) -> Outcome {
    let (subcommand, rest) = (arguments[0].to_ascii_lowercase(), &arguments[1..]);
    let (kind, question) = match subcommand.strip_prefix(b"shard") {
        Some(question) => (Kind::Shard, question),
        None => (Kind::Channel, &subcommand[..]),
    };
    match question {
        b"numpat" => Ok(Reply::Integer(
            list(service, Kind::Pattern, b"*")?.len() as i64
        )),
        b"numsub" => count_subscribers(service, kind, rest),
        _ => {
            let channels = list(
                service,
                kind,
                glob::checked(rest.first().unwrap_or(&&b"*"[..]))?,
            )?;
            Ok(Reply::Array(
                channels.into_iter().map(Reply::Bytes).collect(),
            ))
        }
    }
}

fn count_subscribers(service: &Service, kind: Kind, channels: &[&[u8]]) -> Outcome {
    channels.iter().try_for_each(|it| check(kind, it))?;
    let names = channels.iter().map(|channel| kind.name(channel));
    let counts = match &service.store {
        Engine::Log(_) => {
            Vec::from_iter(names.map(|name| service.directory.count_subscribers(&name) as i64))
        }
        Engine::PerKey(store) => {
            let ask = |name: Vec<u8>| broadcast::message(BusTopic::COUNT_SUBSCRIBERS, &name, b"");
            broadcast::count(&store.bus, &Vec::from_iter(names.map(ask)))?
        }
    };
    let counts = channels.iter().zip(counts);
    Ok(Reply::Array(
        counts
            .flat_map(|(channel, count)| [Reply::Bytes(channel.to_vec()), Reply::Integer(count)])
            .collect(),
    ))
}

fn list(service: &Service, kind: Kind, pattern: &[u8]) -> Result<BTreeSet<Vec<u8>>, Reply> {
    let Engine::PerKey(store) = &service.store else {
        return service.directory.list(kind, pattern);
    };
    let mut all = BTreeSet::new();
    for answer in broadcast::ask(
        &store.bus,
        BusTopic::LIST_SUBSCRIPTIONS,
        &kind.name(pattern),
    )? {
        let packed = answer.data.unwrap_or_default();
        if (unpack(&packed).count() as i64) < answer.count.unwrap_or(0) {
            return Err(Reply::refusal(
                Refusal::OverLimit,
                "ERR a node has too many such subscriptions to list them",
            ));
        }
        all.extend(
            unpack(&packed)
                .filter_map(|name| name.get(1..))
                .map(Vec::from),
        );
    }
    Ok(all)
}

fn check(kind: Kind, text: &[u8]) -> Result<(), Reply> {
    if kind == Kind::Pattern {
        glob::checked(text)?;
    } else if text.len() > MAX_KEY {
        return Err(Reply::refused(
            Refusal::OverLimit,
            format!("a channel may have at most {MAX_KEY} bytes"),
        ));
    }
    Ok(())
}

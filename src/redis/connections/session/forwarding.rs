//! Handles the commands of a connection on the log: reads here, and everything else at the leader.

use std::mem;
use std::sync::atomic::Ordering::Relaxed;
use std::task::Poll;

use super::Session;
use super::blocked::{MAX_KEYS, NO_MEMORY, TOO_MANY_KEYS};
use crate::base::refusal::StoreError;
use crate::redis::commands::definition::{Command, Handler};
use crate::redis::connections::forwarder::{
    Blocked, Expected, Forwarder, Reading, send_encoded, unblocked,
};
use crate::redis::execution::need::{LogCall, Need};
use crate::redis::execution::pipeline::Handled;
use crate::redis::run::read::{self, Unanswered};
use crate::redis::run::steps::{Call, Step, Summary, Words};
use crate::redis::wire::input::Input;
use crate::redis::wire::output::Output;
use crate::redis::wire::reply::{OK, Reply};
use crate::redis::workers::Effort;
use crate::rpc::server_state::Closing;
use crate::rpc::stats::CloseReason;
use crate::store::local::Obstacle;
use crate::sys::{Instant, has_hung_up};

fn of(forwarder: &mut Option<Box<Forwarder>>) -> &mut Forwarder {
    forwarder.as_mut().expect("this node runs the log")
}

impl Session {
    /// Handles a command that [runs at the leader](Command::runs_at_leader), outside a transaction.
    pub(super) fn forward(
        &mut self,
        command: &'static Command,
        words: &[&[u8]],
        effort: Effort,
    ) -> Handled {
        let (arguments, database) = (&words[1..], self.client.database);
        let warrant = command.warrant_of(&self.client);
        let call = || Call {
            database,
            warrant: &warrant,
            words: Words::of(words),
        };
        if matches!(command.handler, Handler::Across(across) if across.may_block)
            && let Ok(Some((_, wait))) =
                command.plan_wait(arguments, database, self.client.service.store.date())
        {
            if wait.keys.len() > MAX_KEYS {
                return self.refuse(command.name, &TOO_MANY_KEYS);
            }
            let Some(memory) = self.reserve_for_wait(arguments) else {
                return self.refuse(command.name, &NO_MEMORY);
            };
            let (client, forwarder) = (&self.client, of(&mut self.forwarder));
            client.service.blocked.add(client.id, client.waker());
            forwarder.blocked = Some(Blocked {
                name: command.name,
                deadline: wait.timeout.and_then(|it| Instant::now().checked_add(it)),
                ending: None,
                _memory: memory,
            });
            self.add_step(&Step::Block(call()), Expected::Nothing);
            return Handled::Taken;
        }
        // A read that follows a write of its own connection travels with that write.
        if self.is_caught_up()
            && command.only_reads_named_keys(arguments)
            && let Some(handled) = self.read_here(command, arguments, effort)
        {
            return handled;
        }
        self.add_step(&Step::Command(call()), Expected::Command(command));
        Handled::Taken
    }

    /// Fails if the leader would not be told about a subscription.
    pub(super) fn check_leader(&self) -> Result<(), Reply> {
        Ok(self
            .forwarder
            .as_ref()
            .map_or(Ok(()), |it| it.log.local.check_serving())?)
    }

    /// Tells the leader about a change of subscriptions, if there is a log. The confirmations stay in the output until
    /// that has committed, so a message that is published after them counts this client.
    pub(super) fn tell_leader(&mut self, step: &Step<'_>) {
        if self.forwarder.is_some() {
            self.add_step(step, Expected::Nothing);
        }
    }

    fn add_step(&mut self, step: &Step<'_>, expected: Expected) {
        of(&mut self.forwarder).add(self.client.resp, step, expected);
    }

    /// Handles `EXEC`. Returns its reply if it has one already.
    pub(super) fn forward_exec(&mut self) -> Result<Option<Reply>, Reply> {
        let is_watching = self.transaction.is_watching();
        let queue = mem::take(&mut self.transaction).into_queue()?;
        of(&mut self.forwarder).add_exec(&self.client, is_watching, queue);
        Ok(None)
    }

    /// Handles `WATCH` in the same way.
    pub(super) fn forward_watch(&mut self, names: &[&[u8]]) -> Result<Option<Reply>, Reply> {
        let (transaction, max_bytes) = (&mut self.transaction, self.max_message);
        let is_first = !transaction.is_watching();
        let stored = transaction.begin_watch(&self.client, names, max_bytes)?;
        if stored.is_empty() {
            return Ok(Some(OK));
        }
        let keys = Words(stored.iter().map(|key| &key[..]).collect());
        self.add_step(
            &Step::Watch { is_first, keys },
            Expected::Watch { is_first },
        );
        self.transaction.remember(stored);
        Ok(None)
    }

    /// Sends the replies that the leader has answered, or else the next request.
    pub(super) fn run_forwarded(&mut self, input: &Input, effort: Effort) -> Option<Need> {
        let has_room = self.has_room(input);
        let forwarder = of(&mut self.forwarder);
        if effort == Effort::Brief && forwarder.needs_worker() {
            return Some(Need::Worker);
        }
        if let Some(summary) = forwarder.answer(&mut self.client, &mut self.output) {
            self.record(&summary);
            if self.client.is_closing {
                self.end = Some(Ok(()));
            }
            self.review_blocked();
            self.renew_quota(summary.lack);
            return None;
        }
        if forwarder.is_remainder() {
            // The rest of a request with large replies waits until the client has read the first ones.
            if !has_room {
                return None;
            }
            match self.poll_quota() {
                Poll::Ready(Ok(())) => (),
                Poll::Ready(Err(error)) => {
                    of(&mut self.forwarder).refuse_first(&error);
                    return self.run_forwarded(input, effort);
                }
                Poll::Pending => return Some(Need::Memory),
            }
        }
        of(&mut self.forwarder)
            .send()
            .map(LogCall::Submit)
            .map(Need::Log)
    }

    fn record(&self, summary: &Summary) {
        let (service, [hits, misses]) = (&self.client.service, summary.lookups);
        service.statistics.record_reads(hits, misses);
        for call in &summary.refused {
            let script = format_args!("a script of {}", self.client.profile);
            service.errors().refuse(call.refusal, &call.command, script);
            call.error.iter().for_each(|it| service.errors().count(it));
        }
    }

    /// Waits for the memory of the next command's quota.
    fn poll_quota(&mut self) -> Poll<Result<(), Reply>> {
        match of(&mut self.forwarder).quota.poll() {
            // The replies that are waiting may be all that is in the way.
            Poll::Ready(Err(_)) if !self.output.is_empty() => Poll::Pending,
            polled => polled.map_err(Reply::from),
        }
    }

    fn renew_quota(&mut self, lack: Option<usize>) {
        // The output takes over the replies first, so that nobody else gets their memory in between.
        self.settle();
        of(&mut self.forwarder).quota.renew(lack);
    }

    /// Takes the result of a [`LogCall`].
    pub(super) fn accept_from_log(&mut self, result: Result<Vec<u8>, StoreError>) {
        let forwarder = of(&mut self.forwarder);
        match (&mut forwarder.reading, result) {
            (Some(reading), result) => reading.failure = result.err(),
            (None, Ok(reply)) => forwarder.accept(reply),
            (None, Err(error)) => {
                let why = format!("the leader has not answered: {error}");
                // The clients of a Sentinel look for the next master only when they lose their connections.
                let is_refusing = forwarder.log.local.check_serving().is_err();
                let must_fail_over = self.client.service.sentinel.as_ref().is_some_and(|it| {
                    // Mutation: `it.may_be_named()` → `false` fails `the_others_still_name_it`.
                    error.may_have_taken_effect() || (is_refusing && it.may_be_named())
                });
                let losses = forwarder.fail(error, &self.client, &mut self.output);
                if losses.has_lost_watch {
                    self.transaction.fail_watch();
                }
                if losses.has_lost_first_watch {
                    self.transaction.forget_watched();
                }
                // Workers and subscribers reconnect by themselves, but many exit after an error reply.
                if losses.must_close || must_fail_over {
                    forwarder.clear();
                    // The output may confirm a subscription that has not committed.
                    self.output = Output::default();
                    self.end = Some(Err(Closing::new(CloseReason::TimedOut, why)));
                }
            }
        }
    }

    /// Ends a blocked command if its result has come. Otherwise it may ask the leader to cancel the command.
    pub(super) fn review_blocked(&mut self) {
        let (client, forwarder) = (&mut self.client, of(&mut self.forwarder));
        if !forwarder.is_empty() {
            return;
        }
        let Some(blocked) = &mut forwarder.blocked else {
            return;
        };
        let (news, entry) = (client.service.blocked.take(client.id), &client.entry);
        let has_ended = entry.has_all_input.load(Relaxed) || entry.closer.is_requested();
        if let Some(message) = news.result {
            let result = unblocked(&message);
            // A node that stops ends the input of all its connections, but their clients still read.
            let may_read = client.service.server.is_stopping() && !entry.closer.is_requested();
            if result.taken_by.is_some()
                && !may_read
                && (has_ended || has_hung_up(&entry.closer.tcp))
            {
                result.put_back(&forwarder.log);
                forwarder.clear();
                self.end = Some(Ok(()));
                return;
            }
            send_encoded(blocked.name, &result.reply, client, &mut self.output);
        } else if has_ended {
            forwarder.clear();
            self.end = Some(Ok(()));
            return;
        } else if let Some(reply) = &blocked.ending {
            client.record_error(blocked.name, reply);
            self.output.reply(blocked.name, reply, client.resp);
        } else {
            // The leader may be handing this waiter an item right now, so only it can end the wait.
            let is_overdue = blocked.deadline.is_some_and(|at| Instant::now() >= at);
            blocked.ending = news.unblock.or(is_overdue.then_some(Reply::NilArray));
            if blocked.ending.is_some() {
                forwarder.add(client.resp, &Step::Cancel, Expected::Nothing);
            }
            return client.pin_if_possible();
        }
        forwarder.blocked = None;
        client.service.blocked.remove(client.id);
        client.unpin_unless_subscribed();
        // The wait counts neither as idle time nor as the time of a command.
        client.traffic.last_received = Instant::now();
    }

    /// Tries to answer a read from this node's table. Returns None if it must go to the leader.
    fn read_here(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
        effort: Effort,
    ) -> Option<Handled> {
        let outcome = match self.poll_quota() {
            Poll::Ready(Ok(())) => self.attempt_read(command, arguments, effort),
            Poll::Ready(Err(error)) => Ok(error),
            Poll::Pending => return Some(Handled::AfterMemory),
        };
        let quota = &of(&mut self.forwarder).quota;
        let (bytes, is_raised) = (quota.bytes(), quota.is_raised());
        match outcome {
            Ok(reply) => {
                self.answer(command.name, &reply);
                if is_raised {
                    self.renew_quota(None);
                }
                Some(Handled::Taken)
            }
            Err(Unanswered::Lack(needed)) if needed <= bytes => Some(Handled::NeedsWorker),
            Err(Unanswered::Lack(needed)) => {
                of(&mut self.forwarder).quota.renew(Some(needed));
                self.read_here(command, arguments, effort)
            }
            Err(Unanswered::Obstacle(Obstacle::Tail(index))) => Some(Handled::AfterFrame(index)),
            Err(Unanswered::Obstacle(Obstacle::NeedsLeader)) => None,
        }
    }

    fn attempt_read(
        &mut self,
        command: &'static Command,
        arguments: &[&[u8]],
        effort: Effort,
    ) -> Result<Reply, Unanswered> {
        let (service, forwarder) = (&self.client.service, of(&mut self.forwarder));
        let (local, reading) = (&*forwarder.log.local, forwarder.reading.take());
        local.check_serving().map_err(|_| Obstacle::NeedsLeader)?;
        let read = match reading {
            None => local.read(),
            Some(Reading { arrived, failure }) => match failure {
                None => local.read_again(arrived),
                Some(error) => return Ok(error.into()),
            },
        };
        let (source, database) = ((&**service, local, &read), self.client.database);
        let limits = (forwarder.quota.bytes(), effort);
        let found = read::attempt(source, (command, arguments), database, limits);
        match &found {
            Ok((_, [hits, misses])) => {
                service.statistics.record_reads(*hits, *misses);
                local.local_reads.fetch_add(1, Relaxed);
            }
            Err(Unanswered::Obstacle(Obstacle::NeedsLeader)) => {
                local.forwarded_reads.fetch_add(1, Relaxed);
            }
            Err(Unanswered::Obstacle(Obstacle::Tail(_))) => {
                let (arrived, failure) = (read.arrived, None);
                forwarder.reading = Some(Reading { arrived, failure });
            }
            Err(Unanswered::Lack(_)) => (),
        }
        found.map(|(reply, _)| reply)
    }
}

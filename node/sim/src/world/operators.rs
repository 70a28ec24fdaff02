//! Simulated operators. Each order is carried out by a client that calls a random daemon, and tries another one if it
//! gets no reply. Every outcome returned to a client must hold (S12).

use super::World;
use super::clients::{Client, ClientStage};
use super::event::SimEvent;
use super::node::RunContext;
use super::orders::{awaited_orders, command_for, draft_for};
use crate::coverage::Situation;
use crate::intervention::OperatorOrder;
use relupd_core::format::Format;
use relupd_core::state::Outcome;
use relupd_core::state::command::{Applied, Command};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The interval of the operators' periodic event.
const POLL_INTERVAL: Duration = Duration::from_secs(5);

/// A client gives up after this many daemons did not answer.
const TRIES: u32 = 4;

impl World {
    pub(super) fn give_order(&mut self, order: OperatorOrder) {
        self.operators.next += 1;
        let client = self.operators.next;
        let stage = match &order {
            OperatorOrder::Roll { .. } | OperatorOrder::Deploy { .. } => ClientStage::Reading,
            OperatorOrder::Join { .. } => ClientStage::AskingForToken,
            _ => ClientStage::Asking,
        };
        self.operators.clients.insert(client, Client { order, tries: 0, stage, asked: None });
        self.ask(client);
    }

    /// Like `give_order`, unless a client is already working on this order. A client whose daemon has died never gets a
    /// reply.
    pub(super) fn order_once(&mut self, order: OperatorOrder) {
        let nodes = &self.nodes;
        let is_up =
            |(place, boot): (usize, u64)| nodes[place].daemon.is_some() && nodes[place].boot() == boot;
        self.operators.clients.retain(|_, client| client.order != order || client.asked.is_none_or(is_up));
        if self.operators.clients.values().all(|client| client.order != order) {
            self.give_order(order);
        }
    }

    /// Calls a random daemon. Any of them can serve the request.
    fn ask(&mut self, number: u64) {
        let up: Vec<usize> =
            (0..self.nodes.len()).filter(|place| self.nodes[*place].daemon.is_some()).collect();
        let Some(place) = self.operators.random.pick(&up).copied() else { return };
        let now = self.now;
        let Some(client) = self.operators.clients.get(&number) else { return };
        let newest = self.newest_state();
        if let OperatorOrder::Remove { host } = client.order {
            // As `docs/guides/replace-host.md` advises: lost nodes first, and one at a time unless the cluster rejects overlaps.
            let is_guarded = newest.is_live();
            let leaving = if is_guarded { BTreeSet::new() } else { self.operators.leaving.clone() };
            if !self.can_spare(host, &leaving) {
                self.operators.clients.remove(&number);
                return;
            }
            self.operators.leaving.insert(host);
        }
        let Some(client) = self.operators.clients.get_mut(&number) else { return };
        client.tries += 1;
        client.asked = Some((place, self.nodes[place].boot()));
        if client.tries > TRIES {
            self.trace.line(now, || format!("op  gives up: {:?}", client.order));
            self.operators.clients.remove(&number);
            return;
        }
        let (stage, order) = (client.stage.clone(), client.order.clone());
        let hosts: Vec<_> = self.nodes.iter().map(|node| (node.reads, node.address)).collect();
        let node = &mut self.nodes[place];
        let run = RunContext {
            is_isolated: false,
            newest: self.witness.newest(),
            coverage: &mut self.coverage,
            wall_times: &mut self.wall_times,
            trace: &mut self.trace,
        };
        let (daemon, mut access) = node.daemon_and_access(run);
        let Some(daemon) = daemon else { return };
        let state = Arc::clone(daemon.state());
        // For these, the daemon reads the newest state first.
        let is_fresh = matches!(order, OperatorOrder::RaiseFormat | OperatorOrder::Remove { .. });
        let state = if is_fresh { newest } else { state };
        let command = match stage {
            ClientStage::Reading => {
                daemon.read_for_operator(number, now, &mut access);
                None
            }
            ClientStage::Planning => return,
            ClientStage::Waiting { until, plan } => {
                if until > now {
                    return;
                }
                Some(Command::StartRollout { plan })
            }
            ClientStage::AskingForToken | ClientStage::Asking => {
                let command =
                    command_for(&order, &state, daemon.me, stage == ClientStage::AskingForToken, &hosts);
                // An old daemon still writes to the log, with orders that all formats have.
                let is_old = hosts[place].0 < Format::OLDEST_LIVE
                    && matches!(order, OperatorOrder::SetRunning { .. } | OperatorOrder::Push { .. });
                let command =
                    if is_old { command } else { command.and_then(|command| state.proposable(command).ok()) };
                if command.is_none() {
                    self.operators.clients.remove(&number);
                    return;
                }
                command
            }
        };
        if let Some(command) = command {
            self.propose_for_client(place, number, command);
        }
        self.run_node(place);
    }

    fn propose_for_client(&mut self, place: usize, number: u64, command: Command) {
        let now = self.now;
        self.trace.log(now, place, || format!("operator: {command:?}"));
        let run = RunContext {
            is_isolated: false,
            newest: self.witness.newest(),
            coverage: &mut self.coverage,
            wall_times: &mut self.wall_times,
            trace: &mut self.trace,
        };
        let (daemon, mut access) = self.nodes[place].daemon_and_access(run);
        if let Some(daemon) = daemon {
            daemon.propose_for_operator(number, command, now, &mut access);
        }
    }

    pub(super) fn operator_read(&mut self, place: usize, number: u64, holds: bool) {
        let now = self.now;
        let Some(client) = self.operators.clients.get_mut(&number) else { return };
        let (app, goal, deploy) = match &client.order {
            OperatorOrder::Roll { app, goal, .. } => (app, goal, None),
            OperatorOrder::Deploy { app, goal, deploy, .. } => (app, goal, Some(deploy)),
            _ => return,
        };
        let Some(state) = self.nodes[place].daemon.as_ref().map(|daemon| Arc::clone(daemon.state())) else {
            return;
        };
        if !holds {
            return;
        }
        let hosts = self.nodes.iter().enumerate();
        let dead = hosts.filter(|(_, node)| node.daemon.is_none()).map(|(host, _)| host).collect();
        match state
            .require_live()
            .and_then(|()| draft_for(&state, app, goal, deploy, dead, &mut self.operators.random))
        {
            Ok(draft) => {
                client.stage = ClientStage::Planning;
                self.propose_for_client(place, number, draft.into_command());
                self.after(Duration::ZERO, SimEvent::Wake(place));
                self.nodes[place].wakes_at = Some(now);
            }
            Err(rejection) => {
                self.trace.line(now, || format!("op  no plan: {rejection}"));
                self.operators.clients.remove(&number);
            }
        }
    }

    pub(super) fn operator_answered(&mut self, number: u64, answer: Result<Outcome, ()>) {
        let now = self.now;
        let Some(client) = self.operators.clients.get_mut(&number) else { return };
        self.trace.line(now, || format!("op  {:?}: {answer:?}", client.order));
        match (&client.stage, answer) {
            (ClientStage::Planning, Ok(Ok(Applied::Plan(plan)))) => {
                let start_after = match &client.order {
                    OperatorOrder::Deploy { deploy, .. } if deploy.is_declined => {
                        self.coverage.reach(&Situation::DeployIsDeclined);
                        self.operators.clients.remove(&number);
                        return;
                    }
                    OperatorOrder::Roll { start_after, .. } | OperatorOrder::Deploy { start_after, .. } => {
                        *start_after
                    }
                    _ => Duration::ZERO,
                };
                client.stage = ClientStage::Waiting { until: now + start_after, plan };
                client.tries = 0;
                self.after(start_after, SimEvent::Operators);
            }
            (ClientStage::AskingForToken, Ok(Ok(Applied::Done))) => {
                // The node can join with its token now.
                client.stage = ClientStage::Asking;
                client.tries = 0;
                self.ask(number);
            }
            (_, Ok(Ok(Applied::Admitted { raft_id }))) => {
                let place = if let OperatorOrder::Join { host } = client.order { Some(host) } else { None };
                self.operators.clients.remove(&number);
                if let Some(place) = place {
                    self.joined(place, raft_id);
                }
            }
            (_, Ok(_)) => {
                self.operators.clients.remove(&number);
            }
            (_, Err(())) => {
                if client.stage == ClientStage::Planning {
                    client.stage = ClientStage::Reading;
                }
                self.ask(number);
            }
        }
    }

    /// Starts plans whose delay has passed. After the last fault, operators also resume and promote waiting rollouts.
    pub(super) fn advance_operators(&mut self) {
        let now = self.now;
        let is_due =
            |client: &Client| matches!(client.stage, ClientStage::Waiting { until, .. } if until <= now);
        let due: Vec<u64> = self
            .operators
            .clients
            .iter()
            .filter(|(_, client)| is_due(client) && client.tries == 0)
            .map(|(id, _)| *id)
            .collect();
        for number in due {
            self.ask(number);
        }
        self.remove_hosts_that_block_the_raise();
        if self.faults_ended {
            for order in awaited_orders(&self.newest_state()) {
                self.give_order(order);
            }
        }
        if !self.is_regular_poll() {
            return;
        }
        self.after(POLL_INTERVAL, SimEvent::Operators);
    }

    /// Removes each lost host that an old cluster is waiting for, as `relupctl status` advises.
    fn remove_hosts_that_block_the_raise(&mut self) {
        let state = self.newest_state();
        for blocking in state.nodes_blocking_raise() {
            if let Some(host) = self.nodes.iter().position(|node| node.id == blocking.id && node.dead) {
                self.order_once(OperatorOrder::Remove { host });
            }
        }
    }

    /// Each waiting plan schedules an event of its own. Only the regular one schedules the next.
    fn is_regular_poll(&mut self) -> bool {
        let regular = self.operators_due <= self.now;
        if regular {
            self.operators_due = self.now + POLL_INTERVAL;
        }
        regular
    }
}

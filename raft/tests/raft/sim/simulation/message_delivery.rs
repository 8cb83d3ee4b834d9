//! Delivers messages to nodes, as their transport and service would, and to clients.

use switchboard_raft::{NodeId, PeerRequest, PeerResponse, vote_parts};

use super::{Simulation, VoteEvent};
use crate::sim::clients::{ClientResponse, RequestResult};
use crate::sim::network::SimMessage;
use crate::sim::service::serve;

impl Simulation {
    pub(super) fn deliver(&mut self, message: SimMessage) {
        if self.traces_messages || self.prints_events {
            self.trace_event(format_args!("{}", message.describe()));
        }
        let network = self.network.clone();
        match message {
            SimMessage::PeerRequest { from, to, group, request, call } => {
                let Some(group) = self.replica(to as usize - 1, group) else {
                    return network.fail_call(call);
                };
                let is_frequent = matches!(
                    request,
                    PeerRequest::Clock | PeerRequest::Append(_) | PeerRequest::Heartbeat(_)
                );
                if !is_frequent {
                    self.counters.urgent_requests += 1;
                }
                let process = &self.processes[to as usize - 1];
                let vote_events = self.vote_events.clone();
                let process_start = process.starts;
                let requested_vote = requested_vote(&request);
                process.spawn(async move {
                    let by = (to, group.id());
                    match group.receive(request).await {
                        Ok(response) => {
                            if let Some(vote) = requested_vote
                                && is_granted(&response)
                            {
                                let event = VoteEvent::Granted { by, vote, process_start };
                                vote_events.lock().push(event);
                            }
                            network.send(SimMessage::PeerResponse {
                                from: to,
                                to: from,
                                response,
                                call,
                            });
                        }
                        Err(_) => network.fail_call(call),
                    }
                });
            }
            SimMessage::PeerResponse { response, call, .. } => {
                network.complete_call(call, response);
            }
            // The file is read from the sender's disk, so the transfer fails if the sender is down.
            SimMessage::Snapshot { from, call, .. }
                if !self.processes[from as usize - 1].is_up() =>
            {
                network.fail_call(call);
            }
            SimMessage::Snapshot { from, to, group, vote, file, call } => {
                let Some(group) = self.replica(to as usize - 1, group) else {
                    return network.fail_call(call);
                };
                self.processes[to as usize - 1].spawn(async move {
                    match group.receive_snapshot(vote, file).await {
                        Ok(vote) => {
                            network.send(SimMessage::SnapshotInstalled {
                                from: to,
                                to: from,
                                vote,
                                call,
                            });
                        }
                        Err(_) => network.fail_call(call),
                    }
                });
            }
            SimMessage::SnapshotInstalled { vote, call, .. } => {
                self.counters.snapshots += 1;
                network.complete_snapshot(call, vote);
            }
            SimMessage::HandOverPoll { to, successor, answer, .. } => {
                let process = &self.processes[to as usize - 1];
                if let Some(progress) = process.call_node(|it| it.hand_over_progress(successor)) {
                    let _ = answer.send(progress);
                }
            }
            SimMessage::Cell { is_response: true, content, answer, .. } => {
                drop(answer.send(content))
            }
            SimMessage::Cell { from, to, content, answer, .. } => {
                let process = &self.processes[to as usize - 1];
                let Some(node) = process.node() else { return };
                process.spawn(async move {
                    let content = node.answer_cell(content).await;
                    network.send(SimMessage::Cell {
                        from: to,
                        to: from,
                        is_response: true,
                        content,
                        answer,
                    });
                });
            }
            SimMessage::DiskReport { is_response: true, content, answer, .. } => {
                drop(answer.send(Some(content)));
            }
            SimMessage::DiskReport { from, to, content, answer, .. } => {
                let process = &self.processes[to as usize - 1];
                let Some(node) = process.node() else { return };
                process.spawn(async move {
                    let Some(content) = node.answer_disk_report(content).await else { return };
                    network.send(SimMessage::DiskReport {
                        from: to,
                        to: from,
                        is_response: true,
                        content,
                        answer,
                    });
                });
            }
            SimMessage::Health { report: report @ Some(_), answer, .. } => {
                drop(answer.send(report))
            }
            SimMessage::Health { from, to, answer, .. } => {
                let Some(node) = self.processes[to as usize - 1].node() else { return };
                let report = Some(node.health_report());
                network.send(SimMessage::Health { from: to, to: from, report, answer });
            }
            SimMessage::Job { to, job, .. } => {
                let process = &self.processes[to as usize - 1];
                if let Some(node) = process.node() {
                    process.spawn(job(node));
                }
            }
            SimMessage::ClientRequest { to, request } => {
                let process = &self.processes[to as usize - 1];
                let client = request.client;
                let number = request.number;
                let respond = move |result| {
                    let response = ClientResponse { client, number, result };
                    network.send(SimMessage::ClientResponse { from: to, response });
                };
                match process.node() {
                    Some(node) => {
                        process.spawn(async move { respond(serve(node, request).await) });
                    }
                    None => respond(RequestResult::NotLeader(None)),
                }
            }
            SimMessage::ClientResponse { response, .. } => {
                let now_ms = self.now_ms();
                let nodes = self.node_count();
                let client = &mut self.clients[response.client as usize - 1];
                client.receive(response, now_ms, &mut self.history, nodes);
            }
        }
    }
}

/// The term and the candidate, if the request asks for a vote.
fn requested_vote(request: &PeerRequest) -> Option<(u64, NodeId)> {
    match request {
        PeerRequest::Vote(request) => Some(vote_parts(&request.vote)),
        _ => None,
    }
}

fn is_granted(response: &PeerResponse) -> bool {
    matches!(response, PeerResponse::Vote(response) if response.vote_granted)
}

//! Generated types keep the traits that a release derived for them.

#[test]
fn frames_of_a_gateway_can_be_kept_in_a_set() {
    use switchboard_api::device::v1::{ServerFrame, Welcome, server_frame::Frame};

    let frame = |one_time_keys| Frame::Welcome(Welcome { one_time_keys, ..Default::default() });
    let frames = std::collections::HashSet::from([frame(1), frame(2), frame(1)]);
    let whole = frames.into_iter().map(|frame| ServerFrame { frame: Some(frame) });
    assert_eq!(whole.collect::<std::collections::HashSet<_>>().len(), 2);
}

#[test]
fn news_for_clients_can_be_kept_in_a_set_and_its_answer_can_be_copied() {
    use switchboard_api::v1::{TellClientsRequest, TellClientsResponse};

    let requests = [TellClientsRequest::default(), TellClientsRequest::default()];
    assert_eq!(std::collections::HashSet::from(requests).len(), 1);
    let answers = [TellClientsResponse::default(); 2];
    assert_eq!(answers[0], answers[1]);
}

//! Tests the invariants of a pipeline.

use std::sync::mpsc;

use proptest::prelude::*;
use tonic::{Response, Status, Streaming, transport::Channel};

use super::{super::PipelineRequests, *};

/// A call whose items are numbers, each echoed back as its result. A number above 1,000,000 stands
/// for a large item.
struct EchoCall;

#[derive(Debug, PartialEq)]
enum EchoResult {
    Echoed(usize),
    Failed(ItemStatus),
}

impl PipelinedCall for EchoCall {
    const NAME: &'static str = "echo";
    type Item = usize;
    type ItemResult = EchoResult;
    type Parameters = u8;
    type Request = (u64, u8, Vec<usize>);
    type Response = (u64, Vec<usize>);

    fn item_bytes(item: &usize) -> usize {
        if *item > 1_000_000 { COALESCED_BYTES_MAX / 2 } else { 8 }
    }
    fn request(id: u64, parameters: u8, items: Vec<usize>) -> Self::Request {
        (id, parameters, items)
    }
    fn results((id, items): Self::Response) -> (u64, BatchResults<EchoResult>) {
        (id, echo_results(&items))
    }
    fn status(_: &Self::ItemResult) -> ItemStatus {
        unreachable!("only the driver reads statuses")
    }

    fn failed_item(status: ItemStatus) -> EchoResult {
        EchoResult::Failed(status)
    }
    async fn open(
        _: Channel,
        _: PipelineRequests<Self>,
    ) -> Result<Response<Streaming<Self::Response>>, Status> {
        Err(Status::unimplemented("no transport in this test"))
    }
}

fn echo_results(items: &[usize]) -> BatchResults<EchoResult> {
    let results = items.iter().map(|n| EchoResult::Echoed(*n)).collect();
    BatchResults::new(results)
}

struct TestPipeline {
    queue: PipelineQueue<EchoCall>,
    done: mpsc::Sender<(usize, Vec<EchoResult>)>,
    answered: mpsc::Receiver<(usize, Vec<EchoResult>)>,
    calls: usize,
}

impl TestPipeline {
    fn new() -> Self {
        let (done, answered) = mpsc::channel();
        Self { queue: PipelineQueue::new(), done, answered, calls: 0 }
    }
    /// Returns whether the pipeline accepted the call. Its results are tagged with the call's
    /// number.
    fn push(&mut self, parameters: u8, items: Vec<usize>) -> bool {
        let (call, done) = (self.calls, self.done.clone());
        self.calls += 1;
        let done = Box::new(move |batch: BatchResults<EchoResult>| {
            done.send((call, batch.results)).unwrap()
        });
        self.queue.push(parameters, items, done).is_ok()
    }
    fn take(&mut self) -> Option<(u64, u8, Vec<usize>)> {
        self.queue.next_request()
    }
    fn finish(&mut self, answered: Vec<CompletedCall<EchoCall>>) -> Vec<(usize, Vec<EchoResult>)> {
        for (done, answers) in answered {
            done(answers);
        }
        self.answered.try_iter().collect()
    }
}

#[tokio::test]
async fn waiting_calls_share_a_request_and_each_caller_gets_its_results() {
    let mut pipeline = TestPipeline::new();
    assert!(pipeline.push(0, vec![1, 2]));
    assert!(pipeline.push(0, vec![]));
    assert!(pipeline.push(0, vec![3]));
    let (id, _, items) = pipeline.take().unwrap();
    assert_eq!(items, [1, 2, 3]);
    assert!(pipeline.take().is_none());
    let answered = pipeline.queue.complete(id, echo_results(&items)).unwrap();
    let all = pipeline.finish(answered);
    assert_eq!(
        all,
        [
            (0, vec![EchoResult::Echoed(1), EchoResult::Echoed(2)]),
            (1, vec![]),
            (2, vec![EchoResult::Echoed(3)]),
        ]
    );
    assert!(
        pipeline.queue.complete(id, echo_results(&[])).is_none(),
        "the request was completed twice"
    );
}

#[tokio::test]
async fn calls_with_other_parameters_and_large_calls_get_separate_requests() {
    let mut pipeline = TestPipeline::new();
    let large = 2_000_000;
    for (parameters, items) in
        [(0, vec![1]), (1, vec![2]), (1, vec![large]), (1, vec![large]), (1, vec![3])]
    {
        assert!(pipeline.push(parameters, items));
    }
    let requests: Vec<_> = std::iter::from_fn(|| pipeline.take()).map(|(_, c, i)| (c, i)).collect();
    assert_eq!(requests, [(0, vec![1]), (1, vec![2, large]), (1, vec![large, 3])]);
}

#[tokio::test]
async fn missing_answers_count_as_unavailable() {
    let mut pipeline = TestPipeline::new();
    pipeline.push(0, vec![1, 2]);
    let (id, ..) = pipeline.take().unwrap();
    let answered = pipeline.queue.complete(id, echo_results(&[1])).unwrap();
    let unavailable = EchoResult::Failed(ItemStatus::Unavailable);
    assert_eq!(pipeline.finish(answered), [(0, vec![EchoResult::Echoed(1), unavailable])]);
}

#[tokio::test]
async fn a_full_pipeline_refuses_calls_until_a_response_makes_room() {
    let mut pipeline = TestPipeline::new();
    while pipeline.push(0, vec![0; ITEMS_PER_BATCH_MAX]) {}
    assert_eq!(pipeline.queue.items, PIPELINE_ITEMS_MAX);
    let (id, _, items) = pipeline.take().unwrap();
    assert!(!pipeline.push(0, vec![0]));
    let answered = pipeline.queue.complete(id, echo_results(&items)).unwrap();
    pipeline.finish(answered);
    assert!(pipeline.push(0, vec![0]));
}

#[tokio::test]
async fn at_the_limit_of_requests_in_flight_calls_wait_and_then_share_a_request() {
    let mut pipeline = TestPipeline::new();
    for n in 0..REQUESTS_IN_FLIGHT_MAX {
        pipeline.push(0, vec![n]);
        assert!(pipeline.take().is_some());
    }
    pipeline.push(0, vec![7]);
    pipeline.push(0, vec![8]);
    assert!(pipeline.take().is_none());
    let answered = pipeline.queue.complete(3, echo_results(&[2])).unwrap();
    pipeline.finish(answered);
    assert_eq!(pipeline.take().unwrap().2, [7, 8]);
}

#[derive(Debug, Clone)]
enum PipelineStep {
    Push(u8, usize),
    Take,
    /// Answers one of the requests in flight.
    Answer(prop::sample::Index),
    Break,
}

fn any_step() -> impl Strategy<Value = PipelineStep> {
    prop_oneof![
        4 => (0..2_u8, 0..40_usize)
            .prop_map(|(parameters, count)| PipelineStep::Push(parameters, count)),
        3 => Just(PipelineStep::Take),
        3 => any::<prop::sample::Index>().prop_map(PipelineStep::Answer),
        1 => Just(PipelineStep::Break),
    ]
}

proptest! {
    /// Every call is answered exactly once, with one result per item. Items are sent in the order
    /// of the calls. After the stream breaks, earlier calls are not sent any more.
    #[test]
    fn nothing_is_lost_doubled_or_reordered(steps in prop::collection::vec(any_step(), 0..200)) {
        let mut pipeline = TestPipeline::new();
        let (mut next, mut sent_up_to) = (0, 0);
        let (mut counts, mut answered) = (Vec::new(), Vec::new());
        let mut in_flight: Vec<(u64, Vec<usize>)> = Vec::new();
        for step in steps.into_iter().chain([PipelineStep::Break]) {
            match step {
                PipelineStep::Push(parameters, count) => {
                    counts.push(count);
                    prop_assert!(pipeline.push(parameters, (next..next + count).collect()));
                    next += count;
                }
                PipelineStep::Take => {
                    let Some((id, _, items)) = pipeline.take() else { continue };
                    for item in &items {
                        prop_assert!(*item >= sent_up_to);
                        sent_up_to = *item + 1;
                    }
                    in_flight.push((id, items));
                }
                PipelineStep::Answer(which) if !in_flight.is_empty() => {
                    let (id, items) = in_flight.remove(which.index(in_flight.len()));
                    let completed = pipeline.queue.complete(id, echo_results(&items)).unwrap();
                    answered.extend(pipeline.finish(completed));
                }
                PipelineStep::Answer(_) => {}
                PipelineStep::Break => {
                    let failed = pipeline.queue.fail_all(ItemStatus::Unavailable);
                    let failed = pipeline.finish(failed);
                    prop_assert!(failed.is_sorted_by_key(|(call, _)| *call));
                    answered.extend(failed);
                    in_flight.clear();
                    sent_up_to = next;
                    prop_assert_eq!((pipeline.queue.items, pipeline.queue.bytes), (0, 0));
                }
            }
        }
        answered.sort_by_key(|(call, _)| *call);
        let seen: Vec<_> = answered.iter().map(|(call, a)| (*call, a.len())).collect();
        let expected: Vec<_> = counts.into_iter().enumerate().collect();
        prop_assert_eq!(seen, expected);
    }
}

//! The form of the tables of rpcs.

/// Declares rpcs of the store. The first line names the arguments of all expressions below it.
///
/// A row begins with the rpc and the roles that may call it. Its fields are optional, and stand in
/// this order:
///
/// | field | runs on | says |
/// |---|---|---|
/// | `check` | the called node | what must hold. It may repeat, and the first error ends the call |
/// | `serve` | the called node | how to serve the call, if plain forwarding is not enough |
/// | `forward` | | the field of `ForwardedCall` that carries the request to another node |
/// | `to` | the called node | the [`Destination`](crate::Destination) of the request |
/// | `split` | the called node | the items of a batch, and the module of their results |
/// | `by` | the called node | the user of an item. Each item goes to the leader of its user's shard |
/// | `answer` | the destination | how to answer from the replicas of that node |
///
/// Without `serve`, `to` and `split`, the called node answers. Requests with `split`, or with a
/// shard as their destination, may also come from another cell.
///
/// The section `[between nodes]` has the forwarded requests that are not rpcs. `otherwise` answers
/// the forwarded requests that the table does not name.
///
/// The macro defines `PERMISSIONS` and `rpcs` like [`switchboard_process::rpcs`], and the methods
/// `answer_here`, `answer_call` and `answer_call_of_other_cell`. The state needs a field
/// `forwarder`.
#[macro_export]
macro_rules! rpc_table {
    (
        |$state:ident: $state_type:ty, $caller:ident, $request:ident|
        $($service:ident::$method:ident for [$($role:ident),+] {
            $(check: $check:expr,)*
            $(serve: $serve:expr,)?
            $(
                forward: $kind:ident,
                $(to: $to:expr,)?
                $(
                    split: $batch:ident.$items:ident[$item_type:ty] => $results:ident,
                    by: |$item:ident| $user:expr,
                )?
                answer: $answer:expr,
            )?
        })+
        [between nodes] {
            $($node_kind:ident $(to $node_to:expr)? => $node_answer:expr,)*
        }
        otherwise $otherwise:expr
    ) => {
        switchboard_process::rpcs! {
            |$state: $state_type, $caller, $request|
            $($service::$method for [$($role),+] => {
                $($check?;)*
                rpc_table!(@first
                    $($serve,)?
                    $(
                        $({
                            let node = $state.forwarder.find_node($to)?;
                            let here = |request| $state.answer_here(request);
                            $state.forwarder.ask_node(node, $request, here).await
                        },)?
                        $(rpc_table!(@with $items {
                            let here = |request| $state.answer_here(request);
                            $state.forwarder.answer_by_leaders($request, here).await
                        }),)?
                        $state.answer_here($request).await,
                    )?
                )
            },)+
        }

        /// The number of forwarded requests that this table answers.
        #[allow(unreachable_pub, reason = "only the node exports it")]
        pub const FORWARDED_COUNT: usize =
            [$($(stringify!($kind),)?)+ $(stringify!($node_kind),)*].len();

        #[allow(unused_variables, reason = "not every answer needs every argument")]
        impl $state_type {
            /// Answers a request from the replicas of this node.
            pub(crate) async fn answer_here<R: switchboard_api::rpc::NodeRequest>(
                &self,
                request: R,
            ) -> Result<R::Response, tonic::Status> {
                let answer = self.answer_call(request.into_call()).await?;
                R::unwrap_answer(answer).ok_or_else(|| {
                    $crate::errors::internal("the answer is for another request".to_owned())
                })
            }

            /// Like `answer_here`, for a request of any type.
            pub(crate) fn answer_call(
                &self,
                call: v1::forwarded_call::Call,
            ) -> $crate::PendingAnswer<'_> {
                use v1::{forwarded_answer::Answer, forwarded_call::Call};
                let $state = self;
                match call {
                    $($(Call::$kind($request) => {
                        Box::pin(async move { $answer.map(Answer::$kind) })
                    })?)+
                    $(Call::$node_kind($request) => {
                        Box::pin(async move { $node_answer.map(Answer::$node_kind) })
                    })*
                    $request => $otherwise,
                }
            }

            /// Passes a request from another cell to the nodes of this cell that answer it.
            #[allow(dead_code, reason = "the requests of operators do not cross cells")]
            pub(crate) async fn answer_call_of_other_cell(
                &self,
                call: v1::forwarded_call::Call,
            ) -> Result<v1::forwarded_answer::Answer, tonic::Status> {
                use switchboard_api::rpc::NodeRequest as _;
                use v1::forwarded_call::Call;
                let (node, call) = match call {
                    $($(Call::$kind($request) => rpc_table!(@first
                        $((self.forwarder.find_node_in_cell($to)?, $request.into_call()),)?
                        $(rpc_table!(@with $items {
                            let here = |request| self.answer_here(request);
                            let response = self.forwarder.answer_batch_in_cell($request, here);
                            return response.await.map(v1::forwarded_answer::Answer::$kind);
                        }),)?
                        return Err($crate::errors::stays_in_cell()),
                    ),)?)+
                    $(Call::$node_kind($request) => rpc_table!(@first
                        $((self.forwarder.find_node_in_cell($node_to)?, $request.into_call()),)?
                        return Err($crate::errors::stays_in_cell()),
                    ),)*
                    _ => return Err($crate::errors::stays_in_cell()),
                };
                self.forwarder.ask_node_any(node, call, |call| self.answer_call(call)).await
            }
        }

        $($($(rpc_table!(@batch $batch.$items[$item_type] $item ($user) $results);)?)?)+
    };
    (@batch $batch:ident.$items:ident[$item_type:ty] $item:ident ($user:expr) $results:ident) => {
        impl $crate::cluster::forwarding::batches::BatchRequest for v1::$batch {
            type Item = $item_type;
            type ItemResult = v1::$results::Result;

            fn items_mut(&mut self) -> &mut Vec<Self::Item> {
                &mut self.$items
            }

            fn user($item: &Self::Item) -> &[u8] {
                $user
            }

            fn into_results(response: Self::Response) -> Vec<Self::ItemResult> {
                response.results
            }

            fn into_response(results: Vec<Self::ItemResult>) -> Self::Response {
                Self::Response { results }
            }

            fn status(result: &Self::ItemResult) -> v1::ItemStatus {
                result.status()
            }

            #[allow(clippy::needless_update, reason = "some results have only a status")]
            fn status_only_result(status: v1::ItemStatus) -> Self::ItemResult {
                Self::ItemResult { status: status.into(), ..Default::default() }
            }
        }
    };
    // Chooses the first of the alternatives that a row has.
    (@first $first:expr, $($others:expr,)*) => { $first };
    // Lets an expression depend on the presence of a field that it does not use.
    (@with $field:ident $value:expr) => { $value };
}

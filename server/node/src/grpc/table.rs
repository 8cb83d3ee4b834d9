//! The form of the tables of rpcs.

/// Declares rpcs of the store. The first line names the arguments of all expressions below it. The
/// last of them is the time since the client has made a call that was held or repeated.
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
/// | `hold` | the called node | the [`HoldRule`](crate::HoldRule) by which `to` waits for a leader |
/// | `split` | the called node | the items of a batch, and the module of their results |
/// | `by` | the called node | the user of an item. Each item goes to the leader of its user's shard |
/// | `hold` | the called node | the rule by which these items wait for their leaders |
/// | `from_cell` | a node that another cell calls | how to serve that cell, if `to` and `split` do not say |
/// | `answer` | the destination | how to answer from the replicas of that node |
///
/// Without `serve`, `to` and `split`, the called node answers. Requests with `split`, or with a
/// shard as their destination, may also come from another cell.
///
/// A request with `split`, or with a user as its destination, counts in the node's
/// [`LoadMonitor`](crate::LoadMonitor). Any other row has to do that in `serve`.
///
/// With `as Undecoded` behind the rpc, `serve` gets and returns bytes.
///
/// The section `[between nodes]` has the forwarded requests that are not rpcs.
///
/// The macro defines `PERMISSIONS` and `rpcs` like [`switchboard_service::rpcs`], the method
/// `answer_here`, and [`RpcTable`](crate::RpcTable). The state needs the fields `forwarder` and
/// `load`. Only the table of `switchboard-messaging` can use `split`.
#[macro_export]
macro_rules! rpc_table {
    (
        |$state:ident: $state_type:ty, $caller:ident, $request:ident, $waited:ident|
        $($service:ident::$method:ident $(as $form:ident)? for [$($role:ident),+] {
            $(check: $check:expr,)*
            $(serve: $serve:expr,)?
            $(
                forward: $kind:ident,
                $(to: $to:expr, $(hold: $rule:expr,)?)?
                $(
                    split: $batch:ident.$items:ident[$item_type:ty] => $results:ident,
                    by: |$item:ident| $user:expr,
                    hold: $batch_rule:expr,
                )?
                $(from_cell: $from_cell:expr,)?
                answer: $answer:expr,
            )?
        })+
        [between nodes] {
            $($node_kind:ident $(to $node_to:expr)? => $node_answer:expr
                $(; from_cell: $node_from_cell:expr)?,)*
        }
    ) => {
        switchboard_service::rpcs! {
            |$state: $state_type, $caller, $request|
            $($service::$method $(as $form)? for [$($role),+] => {
                $($check?;)*
                $(
                    $(let _timer = $state.load.begin_call_to(
                        stringify!($method), Some(&$caller), $to,
                    );)?
                    $(let _timer = $state.load.begin_call(
                        stringify!($method), Some(&$caller), &$request.$items,
                        |$item| $crate::RequestTarget::user($user),
                    );)?
                )?
                rpc_table!(@first
                    $($serve,)?
                    $(
                        $(rpc_table!(@first
                            $({
                                let held = $request.clone();
                                let patience = $caller.patience;
                                $state.forwarder.hold($to, held, $rule, patience, &*$state).await
                            },)?
                            {
                                let node = $state.forwarder.find_node($to)?;
                                let here = |request| $state.answer_here(request);
                                $state.forwarder.ask_node(node, $request, here).await
                            },
                        ),)?
                        $(rpc_table!(@with $items {
                            $state.answer_by_leaders($request, $caller.patience).await
                        }),)?
                        $state.answer_here($request).await,
                    )?
                )
            },)+
        }

        /// The number of forwarded requests that this table answers.
        #[allow(unreachable_pub, reason = "not every crate exports it")]
        pub const FORWARDED_COUNT: usize =
            [$($(stringify!($kind),)?)+ $(stringify!($node_kind),)*].len();

        #[allow(dead_code, unreachable_pub, reason = "not every table needs it")]
        impl $state_type {
            /// Answers a request from the replicas of this node.
            pub async fn answer_here<R: switchboard_api::rpc::NodeRequest>(
                &self,
                request: R,
            ) -> Result<R::Response, tonic::Status> {
                let waited = std::time::Duration::ZERO;
                let answer = $crate::RpcTable::answer_call(self, request.into_call(), waited);
                R::unwrap_answer(answer.await?).ok_or_else($crate::errors::wrong_answer)
            }
        }

        #[allow(unused, reason = "not every table uses every argument and import")]
        impl $crate::RpcTable for $state_type {
            fn has_call(&self, call: &v1::forwarded_call::Call) -> bool {
                use v1::forwarded_call::Call;
                matches!(call, $($(| Call::$kind(_))?)+ $(| Call::$node_kind(_))*)
            }

            fn answer_call(
                &self,
                call: v1::forwarded_call::Call,
                $waited: std::time::Duration,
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
                    _ => Box::pin(async { Err($crate::errors::not_yet("this node is starting")) }),
                }
            }

            fn answer_other_cell(
                &self,
                call: v1::forwarded_call::Call,
                $waited: std::time::Duration,
            ) -> $crate::PendingAnswer<'_> {
                use switchboard_api::rpc::NodeRequest as _;
                use v1::{forwarded_answer::Answer, forwarded_call::Call};
                let $state = self;
                let forwarder = &self.forwarder;
                Box::pin(async move {
                    let (node, call) = match call {
                        $($(Call::$kind($request) => rpc_table!(@first
                            $(return $from_cell.map(Answer::$kind),)?
                            $((forwarder.find_node_in_cell($to)?, $request.into_call()),)?
                            $(rpc_table!(@with $items {
                                let response = self.answer_once($request, $crate::Reach::ThisCell, $waited);
                                return response.await.map(Answer::$kind);
                            }),)?
                            return Err($crate::errors::stays_in_cell()),
                        ),)?)+
                        $(Call::$node_kind($request) => rpc_table!(@first
                            $(return $node_from_cell.map(Answer::$node_kind),)?
                            $((forwarder.find_node_in_cell($node_to)?, $request.into_call()),)?
                            return Err($crate::errors::stays_in_cell()),
                        ),)*
                        _ => return Err($crate::errors::stays_in_cell()),
                    };
                    forwarder.ask_leader(Some(node), call, $waited, self).await
                })
            }
        }

        $($($(impl_batch_request!(
            $batch.$items[$item_type] $item ($user) $results $request ($batch_rule)
        );)?)?)+
    };
    // Chooses the first of the alternatives that a row has.
    (@first $first:expr, $($others:expr,)*) => { $first };
    // Lets an expression depend on the presence of a field that it does not use.
    (@with $field:ident $value:expr) => { $value };
}

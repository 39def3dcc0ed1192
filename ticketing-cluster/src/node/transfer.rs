//! Requests for a leadership transfer. They go to [`drive`](crate::drive), which must first drain the
//! proposals in flight.

use tokio::sync::{mpsc, oneshot};

use super::status::MemberStatus;
use crate::order::MembersError;

/// A request to transfer leadership.
pub(crate) struct TransferRequest {
    pub(crate) to: MemberStatus,
    pub(crate) done: oneshot::Sender<Result<(), MembersError>>,
}

/// The receiver of transfer requests.
pub(crate) struct TransferRequests(pub(super) mpsc::Receiver<TransferRequest>);

impl TransferRequests {
    /// Waits for the next request, skipping those whose sender has stopped waiting.
    pub(crate) async fn next(&mut self) -> TransferRequest {
        while let Some(request) = self.0.recv().await {
            if !request.done.is_closed() {
                return request;
            }
        }
        std::future::pending().await
    }
}

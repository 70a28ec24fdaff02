//! Runs the tasks that produce streamed answers.

use super::error::internal;
use relupd_core::message;
use tokio::sync::mpsc;
use tonic::Status;

/// Spawns a task that writes to `answers`. A stream ends normally once its senders are dropped, so after a panic the
/// caller gets an error first. Otherwise it would take a part of the answer for the whole.
pub(super) fn spawn<T: Send + 'static>(
    answers: mpsc::Sender<Result<T, Status>>,
    task: impl Future<Output = ()> + Send + 'static,
) {
    let running = tokio::spawn(task);
    tokio::spawn(async move {
        if running.await.is_err_and(|error| error.is_panic()) {
            let error = internal(message!("the daemon panicked while it answered"; hint: "see its log"));
            let _or_gone = answers.send(Err(error)).await;
        }
    });
}

#[cfg(test)]
mod tests {
    use super::*;
    use tonic::Code;

    /// Everything that the caller receives from a task that sends one answer.
    async fn received(completes: bool) -> Vec<Result<u32, Code>> {
        let (answers, mut receiver) = mpsc::channel::<Result<u32, Status>>(1);
        spawn(answers.clone(), async move {
            answers.send(Ok(1)).await.unwrap();
            assert!(completes, "a deliberate bug");
        });
        let mut all = Vec::new();
        while let Some(answer) = receiver.recv().await {
            all.push(answer.map_err(|status| status.code()));
        }
        all
    }

    #[tokio::test]
    async fn a_stream_ends_with_an_error_only_if_its_task_panics() {
        assert_eq!(received(true).await, [Ok(1)]);
        assert_eq!(received(false).await, [Ok(1), Err(Code::Internal)]);
    }
}

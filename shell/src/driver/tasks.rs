//! The tasks of one shard. A panic in any of them ends the shard's thread, and with it the process, because the
//! state that they share can no longer be trusted.

use std::any::Any;
use std::cell::Cell;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Poll, Waker};

/// Forwards the first panic of a spawned task to [`Tasks::supervise`], and polls no task after it.
#[derive(Default)]
pub(super) struct Tasks {
    failed: Cell<bool>,
    panic: Cell<Option<Box<dyn Any + Send>>>,
    supervisor: Cell<Option<Waker>>,
}

impl Tasks {
    pub fn spawn(self: &Rc<Self>, mut task: impl Future<Output = ()> + Unpin + 'static) {
        let tasks = Rc::clone(self);
        tokio::task::spawn_local(poll_fn(move |cx| {
            if tasks.failed.get() {
                return Poll::Ready(());
            }
            catch_unwind(AssertUnwindSafe(|| Pin::new(&mut task).poll(cx))).unwrap_or_else(|panic| {
                tasks.failed.set(true);
                tasks.panic.set(Some(panic));
                if let Some(supervisor) = tasks.supervisor.take() {
                    supervisor.wake();
                }
                Poll::Ready(())
            })
        }));
    }

    /// Runs the shard's main task.
    pub async fn supervise(&self, main: impl Future<Output = ()>) {
        let mut main = std::pin::pin!(main);
        self.supervisor.set(Some(poll_fn(|cx| Poll::Ready(cx.waker().clone())).await));
        poll_fn(|cx| match self.panic.take() {
            Some(panic) => resume_unwind(panic),
            None => main.as_mut().poll(cx),
        })
        .await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::driver::thread::on_thread;

    #[test]
    fn a_panic_ends_the_thread_before_another_task_runs() {
        let life = || async {
            let tasks = Rc::new(Tasks::default());
            tasks.spawn(Box::pin(async { panic!("first") }));
            tasks.spawn(Box::pin(async { panic!("second") }));
            tasks.supervise(std::future::pending()).await;
        };
        let thread = on_thread("shard".into(), Box::new(move || Box::pin(life()))).expect("a thread");
        assert_eq!(thread.join().expect_err("a panic").downcast_ref::<&str>(), Some(&"first"));
    }
}

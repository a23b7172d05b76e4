//! The tasks of one shard. They follow it to the thread that [`Threads`] assigns. A panic in any of them ends the shard's
//! own thread, and with it the process, because the state that they share can no longer be trusted.

use super::threads::Threads;
use mast_core::time::Mono;
use std::any::Any;
use std::future::poll_fn;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::task::{Context, Poll};
use tokio::sync::Notify;

/// Where a task is being polled.
#[derive(Clone, Copy, Debug)]
pub(super) struct Place {
    /// Not a `usize`, so that the state of a connection's task fits into 32 bytes.
    thread: u32,
    /// This is its first poll on that thread after a move.
    pub moved: bool,
}

/// Forwards the first panic of a task to [`Tasks::panicked`], and polls no task after it.
#[derive(Default)]
pub(super) struct Tasks {
    shard: usize,
    /// `None` if the shard stays on its own thread.
    threads: Option<Arc<Threads>>,
    failed: AtomicBool,
    panic: Mutex<Option<Box<dyn Any + Send>>>,
    supervisor: Notify,
}

impl Tasks {
    /// Call on the shard's own thread.
    pub fn new(shard: usize, threads: Option<Arc<Threads>>) -> Arc<Tasks> {
        if let Some(threads) = &threads {
            threads.enter(shard);
        }
        Arc::new(Tasks { shard, threads, ..Tasks::default() })
    }

    /// The shard's own thread.
    pub const fn home(&self) -> Place {
        Place { thread: self.shard as u32, moved: false }
    }

    pub const fn is_home(&self, place: Place) -> bool {
        place.thread as usize == self.shard
    }

    /// Measures the load of the calling thread, which must be that of `place`.
    pub fn measure(&self, place: Place, now: Mono) {
        if let Some(threads) = &self.threads {
            threads.measure(place.thread as usize, now);
        }
    }

    /// Starts a task on the calling thread, which is that of `place`.
    pub fn spawn(
        self: &Arc<Self>,
        place: Place,
        task: impl FnMut(&mut Context<'_>, Place) -> Poll<()> + Send + 'static,
    ) {
        tokio::task::spawn_local(Arc::clone(self).follow(Place { moved: false, ..place }, task));
    }

    /// Starts a future on the shard's own thread.
    pub fn spawn_future(self: &Arc<Self>, future: impl Future<Output = ()> + Send + 'static) {
        let mut future = Box::pin(future);
        self.spawn(self.home(), move |cx, _| future.as_mut().poll(cx));
    }

    /// A task moves when it is next woken, so idle connections cost nothing when the number of threads changes.
    fn follow<T>(self: Arc<Self>, mut place: Place, task: T) -> impl Future<Output = ()> + Send + 'static
    where
        T: FnMut(&mut Context<'_>, Place) -> Poll<()> + Send + 'static,
    {
        let mut task = Some(task);
        // Tokio rounds a task up to a multiple of 128 bytes, and only a pointer fits into the smallest size.
        poll_fn(Box::new(move |cx: &mut Context<'_>| {
            if let Some((thread, runtime)) = self
                .threads
                .as_ref()
                .and_then(|threads| threads.destination(self.shard, place.thread as usize))
                && let Some(task) = task.take()
            {
                Arc::clone(&self).resume(runtime, Place { thread: thread as u32, moved: true }, task);
            }
            let Some(task) = task.as_mut().filter(|_| !self.failed.load(Ordering::Acquire)) else {
                return Poll::Ready(());
            };
            let polled = catch_unwind(AssertUnwindSafe(|| task(cx, place)));
            place.moved = false;
            polled.unwrap_or_else(|panic| {
                self.failed.store(true, Ordering::Release);
                self.panic.lock().unwrap_or_else(PoisonError::into_inner).get_or_insert(panic);
                self.supervisor.notify_one();
                Poll::Ready(())
            })
        }))
    }

    fn resume<T>(self: Arc<Self>, runtime: &tokio::runtime::Handle, place: Place, task: T)
    where
        T: FnMut(&mut Context<'_>, Place) -> Poll<()> + Send + 'static,
    {
        runtime.spawn(self.follow(place, task));
    }

    /// Waits for a task to panic, and returns the cause.
    pub async fn panicked(&self) -> Box<dyn Any + Send> {
        loop {
            self.supervisor.notified().await;
            if let Some(panic) = self.panic.lock().unwrap_or_else(PoisonError::into_inner).take() {
                return panic;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::platform::on_thread;
    use std::panic::resume_unwind;

    #[test]
    fn a_task_panic_ends_the_shard_thread_before_another_task_runs() {
        let main = || async {
            let tasks = Tasks::new(0, None);
            tasks.spawn_future(async { panic!("first") });
            tasks.spawn_future(async { panic!("second") });
            resume_unwind(tasks.panicked().await)
        };
        let thread = on_thread("shard".into(), Box::new(move || Box::pin(main()))).expect("a thread");
        assert_eq!(thread.join().expect_err("a panic").downcast_ref::<&str>(), Some(&"first"));
    }

    #[test]
    fn a_task_moved_to_another_thread_runs_there_but_its_panic_ends_the_thread_that_spawned_it() {
        let (threads, (entered, ready)) = (Arc::new(Threads::new(2, 2)), std::sync::mpsc::channel());
        let first = Arc::clone(&threads);
        let host = move || async move {
            first.enter(0);
            entered.send(()).expect("the test waits");
            std::future::pending().await
        };
        on_thread("first".into(), Box::new(move || Box::pin(host()))).expect("a thread");
        ready.recv().expect("the first thread runs");
        let main = move || async move {
            let tasks = Tasks::new(1, Some(threads));
            tasks.spawn(tasks.home(), |_, place| {
                panic!("{:?} {}", std::thread::current().name(), place.moved)
            });
            resume_unwind(tasks.panicked().await)
        };
        let thread = on_thread("second".into(), Box::new(move || Box::pin(main()))).expect("a thread");
        let panic = thread.join().expect_err("a panic");
        assert_eq!(panic.downcast_ref::<String>().map(String::as_str), Some("Some(\"first\") true"));
    }
}

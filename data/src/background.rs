//! The thread that writes and syncs a batch while the node does other work. It starts with its first job.

use std::sync::mpsc::{Receiver, Sender, TryRecvError, channel};
use std::task::Waker;
use std::time::{Duration, Instant};
use std::{io, thread};

use crate::limits::{SKIPPED_YIELDS, YIELD_TIME_MAX};

type Job = Box<dyn FnOnce() -> io::Result<()> + Send>;
/// How long a job took, or why it failed.
type JobResult = io::Result<Duration>;

/// Runs one job at a time.
#[derive(Debug, Default)]
pub(crate) struct Background {
    /// Woken after each job. Without it no thread is started.
    pub(crate) waker: Option<Waker>,
    worker: Option<Worker>,
    is_running: bool,
    yields_to_skip: u32,
    /// The duration of a successful job, until `poll` returns it.
    finished: Option<Duration>,
}

#[derive(Debug)]
struct Worker {
    jobs: Sender<Job>,
    results: Receiver<JobResult>,
}

impl Background {
    /// Starts the thread if it is not running. Returns false if that is not possible.
    pub(crate) fn try_spawn(&mut self) -> bool {
        if self.worker.is_none() {
            self.worker = self.waker.clone().and_then(|waker| Worker::spawn(waker).ok());
        }
        self.worker.is_some()
    }

    pub(crate) fn start(&mut self, job: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
        assert!(!self.is_running, "the previous job is still running");
        assert!(self.finished.is_none(), "the previous result was not taken");
        self.is_running = true;
        self.worker.as_ref().expect("`try_spawn` has succeeded").jobs.send(Box::new(job)).map_err(|_| thread_ended())?;
        self.yield_to_writer(|| {
            let start = Instant::now();
            thread::yield_now();
            start.elapsed()
        });
        Ok(())
    }

    /// The writer may share this core. Let it start its I/O now, not after the caller's work. But on a busy machine a yield gives a whole time slice
    /// to another process, so some are skipped after a slow one.
    fn yield_to_writer(&mut self, timed_yield: impl FnOnce() -> Duration) {
        if self.yields_to_skip > 0 {
            self.yields_to_skip -= 1;
        } else if timed_yield() > YIELD_TIME_MAX {
            self.yields_to_skip = SKIPPED_YIELDS;
        }
    }

    /// Returns the duration of the job, or its error, once. `None`: it is still running, or there is none.
    pub(crate) fn poll(&mut self) -> io::Result<Option<Duration>> {
        self.receive(Receiver::try_recv)?;
        Ok(self.finished.take())
    }

    /// Waits for a running job. Its duration is left for `poll`.
    pub(crate) fn wait(&mut self) -> io::Result<()> {
        self.receive(|results| Ok(results.recv()?))
    }

    fn receive(&mut self, next: impl FnOnce(&Receiver<JobResult>) -> Result<JobResult, TryRecvError>) -> io::Result<()> {
        let Some(worker) = self.worker.as_ref().filter(|_| self.is_running) else { return Ok(()) };
        let result = match next(&worker.results) {
            Ok(result) => result,
            Err(TryRecvError::Empty) => return Ok(()),
            Err(TryRecvError::Disconnected) => Err(thread_ended()),
        };
        self.is_running = false;
        self.finished = Some(result?);
        Ok(())
    }
}

impl Drop for Background {
    /// The write must end before the directory is unlocked. An error does not matter: nothing was promised.
    fn drop(&mut self) {
        let _ = self.wait();
    }
}

impl Worker {
    fn spawn(waker: Waker) -> io::Result<Worker> {
        let ((jobs, queued), (finished, results)) = (channel::<Job>(), channel());
        thread::Builder::new().name("log-writer".to_owned()).stack_size(256 << 10).spawn(move || {
            for job in queued {
                let start = Instant::now();
                let _ = finished.send(job().map(|()| start.elapsed())); // the receiver outlives every job
                waker.wake_by_ref();
            }
        })?;
        Ok(Worker { jobs, results })
    }
}

fn thread_ended() -> io::Error {
    io::Error::other("the thread that writes the log has ended")
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::task::Wake;

    use super::*;

    struct Notify(Sender<()>);

    impl Wake for Notify {
        fn wake(self: Arc<Self>) {
            let _ = self.0.send(());
        }
    }

    fn spawned() -> (Background, Receiver<()>) {
        let (mut background, (notify, woken)) = (Background::default(), channel());
        assert!(!background.try_spawn(), "there is no waker");
        background.waker = Some(Arc::new(Notify(notify)).into());
        assert!(background.try_spawn());
        (background, woken)
    }

    #[test]
    fn the_result_of_a_job_is_ready_when_the_waker_is_woken() {
        let ((mut background, woken), (finish, may_finish)) = (spawned(), channel());
        background.start(move || may_finish.recv().map_err(io::Error::other)).unwrap();
        assert!(background.poll().unwrap().is_none());
        finish.send(()).unwrap();
        woken.recv_timeout(Duration::from_secs(60)).unwrap();
        assert!(background.poll().unwrap().is_some());
        assert!(background.poll().unwrap().is_none());
    }

    #[test]
    fn yields_are_skipped_for_a_while_after_a_slow_one() {
        let (mut background, mut yielded) = (Background::default(), Vec::new());
        for job in 0..SKIPPED_YIELDS + 4 {
            background.yield_to_writer(|| {
                yielded.push(job);
                if job == 1 { 2 * YIELD_TIME_MAX } else { YIELD_TIME_MAX }
            });
        }
        assert_eq!(yielded, [0, 1, SKIPPED_YIELDS + 2, SKIPPED_YIELDS + 3]);
    }

    #[test]
    fn a_job_that_fails_or_panics_is_an_error() {
        let (mut background, _woken) = spawned();
        background.start(|| Err(io::ErrorKind::StorageFull.into())).unwrap();
        assert_eq!(background.wait().unwrap_err().kind(), io::ErrorKind::StorageFull);
        background.start(|| panic!("on purpose")).unwrap();
        assert!(background.wait().is_err());
    }
}

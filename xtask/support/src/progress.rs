//! Progress while something takes time: a spinner with the elapsed time on a terminal, a line at intervals elsewhere.

use std::io::IsTerminal;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use indicatif::{ProgressBar, ProgressStyle};

/// How often the spinner turns.
const TURN: Duration = Duration::from_millis(120);

/// The longest time without a line, where there is no spinner.
pub const SILENCE_MAX: Duration = Duration::from_secs(15);

/// Runs `work` under `title`, showing that it runs, then that it is done and how long it took.
pub fn during<T>(title: &str, work: impl FnOnce(&Activity) -> Result<T>) -> Result<T> {
    let activity: Activity = Activity::begin(title);
    let result: Result<T> = match activity.spinner {
        Some(_) => work(&activity),
        None => with_ticks(SILENCE_MAX, || println!("{}", activity.line()), || work(&activity)),
    };
    activity.end(result.is_ok());
    result
}

/// Runs `work`, and calls `tick` from another thread each `interval` until it returns.
fn with_ticks<T>(interval: Duration, tick: impl Fn() + Send, work: impl FnOnce() -> T) -> T {
    thread::scope(|scope| {
        // The sender is dropped when `work` returns or panics, which ends the thread.
        let (_running, ended) = mpsc::channel::<()>();
        scope.spawn(move || {
            while ended.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
                tick();
            }
        });
        work()
    })
}

/// Something under way.
#[derive(Debug)]
pub struct Activity {
    title: String,
    start: Instant,
    spinner: Option<ProgressBar>,
    /// What it reported last.
    news: Mutex<String>,
}

impl Activity {
    fn begin(title: &str) -> Self {
        let spinner: Option<ProgressBar> = std::io::stderr().is_terminal().then(|| {
            let spinner: ProgressBar = ProgressBar::new_spinner();
            if let Ok(style) = ProgressStyle::with_template("{spinner} {prefix} {elapsed} {wide_msg}") {
                spinner.set_style(style);
            }
            spinner.set_prefix(title.to_owned());
            spinner.enable_steady_tick(TURN);
            spinner
        });
        Self {
            title: title.to_owned(),
            start: Instant::now(),
            spinner,
            news: Mutex::default(),
        }
    }

    /// Reports one of many small steps. Without a spinner, only the latest is printed at each interval.
    pub fn pass(&self, what: &str) {
        match &self.spinner {
            Some(spinner) => spinner.set_message(what.to_owned()),
            None => *self.news() = format!(": {what}"),
        }
    }

    /// Reports a step, which is always printed if there is no spinner.
    pub fn say(&self, what: &str) {
        self.pass(what);
        if self.spinner.is_none() {
            println!("    {what}");
        }
    }

    fn news(&self) -> MutexGuard<'_, String> {
        self.news.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn line(&self) -> String {
        format!(
            "... {} ({} s){}",
            self.title,
            self.start.elapsed().as_secs(),
            self.news()
        )
    }

    fn end(&self, worked: bool) {
        if let Some(spinner) = &self.spinner {
            spinner.finish_and_clear();
        }
        let mark: &str = if worked { "ok " } else { "FAILED" };
        println!("{mark} {} ({:.1} s)", self.title, self.start.elapsed().as_secs_f64());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn work_that_says_nothing_gets_ticks_until_it_ends() {
        let (sender, ticks) = mpsc::channel::<()>();
        let tick = move || sender.send(()).unwrap();
        assert_eq!(
            with_ticks(Duration::from_millis(1), tick, || ticks.iter().take(3).count()),
            3
        );
        // This returns only if the thread has dropped its sender.
        ticks.iter().for_each(drop);
    }
}

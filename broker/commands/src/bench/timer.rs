//! A timer with a resolution of microseconds.
//!
//! Tokio's timers fire once per millisecond. They would turn 4,000 messages a second into bursts of four, which a
//! broker handles with fewer wake-ups than messages from independent devices.

pub use platform::PreciseTimer;

#[cfg(target_os = "linux")]
mod platform {
    use std::io;
    use std::os::fd::OwnedFd;
    use std::time::Instant;

    use rustix::time::{
        Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create, timerfd_settime,
    };
    use tokio::io::Interest;
    use tokio::io::unix::AsyncFd;

    /// A `timerfd` that the runtime polls together with the sockets.
    pub struct PreciseTimer(AsyncFd<OwnedFd>);

    impl PreciseTimer {
        #[expect(deprecated, reason = "it is sound for an `OwnedFd`, and its replacement is `unsafe`")]
        pub fn new() -> io::Result<PreciseTimer> {
            let timer = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::NONBLOCK | TimerfdFlags::CLOEXEC)?;
            AsyncFd::with_interest(timer, Interest::READABLE).map(PreciseTimer)
        }

        pub async fn sleep_until(&mut self, deadline: Instant) -> io::Result<()> {
            let delay = deadline.saturating_duration_since(Instant::now());
            // A delay of zero would disarm the timer.
            if delay.is_zero() {
                return Ok(());
            }
            let it_value = Timespec::try_from(delay).map_err(io::Error::other)?;
            let once = Itimerspec { it_interval: Timespec::default(), it_value };
            // Setting the timer resets its count of expirations, so it never has to be read.
            timerfd_settime(self.0.get_ref(), TimerfdTimerFlags::empty(), &once)?;
            self.0.readable().await?.clear_ready();
            Ok(())
        }
    }
}

#[cfg(not(target_os = "linux"))]
mod platform {
    use std::io;
    use std::time::Instant;

    /// Tokio's timer, because `timerfd` is specific to Linux.
    pub struct PreciseTimer;

    impl PreciseTimer {
        pub fn new() -> io::Result<PreciseTimer> {
            Ok(PreciseTimer)
        }

        pub async fn sleep_until(&mut self, deadline: Instant) -> io::Result<()> {
            tokio::time::sleep_until(deadline.into()).await;
            Ok(())
        }
    }
}

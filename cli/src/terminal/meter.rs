//! Shows the progress of a volume task or an image push.

use std::time::Duration;

use skein_output::text;
use skein_proto::{
    convert::{duration_from_wire, duration_to_wire},
    v1::VolumeProgress,
};

use crate::terminal::Terminal;

const BAR_WIDTH: u64 = 16;
/// A shorter transfer needs only its result.
const BAR_AFTER: Duration = Duration::from_secs(1);

/// Shows a task's progress: as one updating line on a terminal, and otherwise as one line per 10%.
pub struct ProgressMeter<'a> {
    terminal: &'a Terminal,
    tenth: u64,
    is_drawn: bool,
}

impl<'a> ProgressMeter<'a> {
    pub const fn new(terminal: &'a Terminal) -> Self {
        Self { terminal, tenth: 0, is_drawn: false }
    }

    pub fn show(&mut self, name: &str, progress: &VolumeProgress) {
        self.draw(&format!("{name}: {}", format_progress(progress)), progress);
    }

    /// Like [`Self::show`], with a bar, for a transfer whose size is known.
    pub fn show_bar(&mut self, name: &str, done_bytes: u64, total_bytes: u64, elapsed: Duration) {
        if elapsed < BAR_AFTER {
            return;
        }
        let elapsed = Some(duration_to_wire(elapsed));
        let progress = VolumeProgress { done_bytes, total_bytes, elapsed, ..VolumeProgress::default() };
        let filled = done_bytes.saturating_mul(BAR_WIDTH) / total_bytes.max(1);
        let bar: String = (0..BAR_WIDTH).map(|cell| if cell < filled { '=' } else { ' ' }).collect();
        self.draw(&format!("{name} [{bar}] {}", format_progress(&progress)), &progress);
    }

    fn draw(&mut self, line: &str, progress: &VolumeProgress) {
        if self.terminal.quiet {
            return;
        }
        if self.terminal.err_is_terminal {
            self.is_drawn = true;
            // A line that wraps cannot be redrawn.
            let line = text::shorten(line, self.terminal.width.unwrap_or(usize::MAX));
            return self.terminal.print_stderr_raw(&format!("\r{line}\x1b[K"));
        }
        let tenth = progress.done_bytes.saturating_mul(10).checked_div(progress.total_bytes).unwrap_or(0);
        if tenth != self.tenth {
            self.tenth = tenth;
            self.terminal.note(line);
        }
    }

    pub fn clear(&mut self) {
        self.tenth = 0;
        if std::mem::take(&mut self.is_drawn) {
            self.terminal.print_stderr_raw("\r\x1b[K");
        }
    }
}

/// `1.2G of 7.3G, 85M/s, 72s left`
fn format_progress(progress: &VolumeProgress) -> String {
    let VolumeProgress { done_bytes: done, total_bytes: total, .. } = *progress;
    let elapsed = progress.elapsed.and_then(|elapsed| duration_from_wire("elapsed", elapsed).ok());
    let per_second = elapsed.map_or(0, |elapsed| {
        let millis = u64::try_from(elapsed.as_millis()).unwrap_or(u64::MAX);
        done.saturating_mul(1_000).checked_div(millis).unwrap_or(0)
    });
    let mut text = text::bytes(done);
    if total > 0 {
        text.push_str(&format!(" of {}", text::bytes(total)));
    }
    if per_second > 0 {
        text.push_str(&format!(", {}/s", text::bytes(per_second)));
        if total > done {
            let left = Duration::from_secs((total - done).div_ceil(per_second));
            text.push_str(&format!(", {} left", text::duration(left)));
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn progress_has_speed_and_remaining_time() {
        let progress = |done_bytes, total_bytes, seconds| VolumeProgress {
            done_bytes,
            total_bytes,
            done_files: 1,
            elapsed: Some(prost_types::Duration { seconds, nanos: 0 }),
        };
        assert_eq!(format_progress(&progress(512 << 20, 2 << 30, 4)), "512M of 2G, 128M/s, 12s left");
        assert_eq!(format_progress(&progress(1 << 20, 0, 1)), "1M, 1M/s");
        assert_eq!(format_progress(&progress(0, 1 << 30, 0)), "0B of 1G");
        assert_eq!(format_progress(&progress(1 << 30, 1 << 30, 2)), "1G of 1G, 512M/s");
    }
}

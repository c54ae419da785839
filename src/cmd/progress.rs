//! Progress on standard error. It is drawn only on a terminal, and is cleared when dropped.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressFinish, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);

/// For work of a known size.
pub(super) fn bar(action: &'static str, total: u64) -> ProgressBar {
    start(
        ProgressBar::new(total),
        action,
        "{msg} {bar:40} {percent:>3}% {elapsed}",
    )
}

/// For an unknown number of keys.
pub(super) fn key_counter(action: &'static str) -> ProgressBar {
    start(
        ProgressBar::no_length(),
        action,
        "{msg} {spinner} {human_pos} keys {elapsed}",
    )
}

/// For work that cannot be counted.
pub(super) fn spinner(action: &'static str) -> ProgressBar {
    start(ProgressBar::no_length(), action, "{msg} {spinner} {elapsed}")
}

fn start(bar: ProgressBar, action: &'static str, template: &str) -> ProgressBar {
    if let Ok(style) = ProgressStyle::with_template(template) {
        bar.set_style(style);
    }
    bar.set_message(action);
    if !bar.is_hidden() {
        bar.enable_steady_tick(REDRAW_INTERVAL);
    }
    bar.with_finish(ProgressFinish::AndClear)
}

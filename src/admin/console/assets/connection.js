// Receives the event stream and reconnects.

const RETRY_MS = 2000;
/** A connection to a host that has vanished reports no error. */
const SILENCE_MS = 10_000;

/**
 * @param {(view: ClusterView) => void} onView
 * @param {(reason: string) => void} onFailure
 */
export function connect(onView, onFailure) {
  /** @type {EventSource | undefined} */
  let source;
  let timer = 0;

  /** @param {number} ms */
  function reopenAfter(ms) {
    clearTimeout(timer);
    timer = setTimeout(reopen, ms);
  }

  function reopen() {
    source?.close();
    // A hidden tab gives up its place, and the nodes stop tracing for it.
    if (document.hidden) return;
    reopenAfter(SILENCE_MS);
    source = new EventSource("events");
    source.addEventListener("message", ({ data }) => {
      reopenAfter(SILENCE_MS);
      onView(JSON.parse(data));
    });
    source.addEventListener("unavailable", ({ data }) => onFailure(`The server reports: ${JSON.parse(data)}.`));
    source.addEventListener("error", () => {
      if (source?.readyState !== EventSource.CLOSED) return onFailure("The connection was lost.");
      onFailure("The server rejected the stream; it may have too many viewers.");
      reopenAfter(RETRY_MS);
    });
  }

  document.addEventListener("visibilitychange", reopen);
  reopen();
}

package applications;

import java.time.Duration;
import java.time.Instant;
import java.util.List;
import java.util.UUID;
import java.util.concurrent.CountDownLatch;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.TimeoutException;

/** Repeats a numbered round on a thread of its own. It never retries a round that has failed. */
abstract class Activity {
    private static final long PAUSE_MS = 100;

    private final String name;
    private final String key;
    private final Thread worker = new Thread(this::repeatRounds);
    private final CountDownLatch firstRound = new CountDownLatch(1);
    private final CountDownLatch checked = new CountDownLatch(1);
    private volatile boolean reportsRounds;
    private volatile boolean isStopping;

    /** A call of a library. */
    interface Step {
        void run() throws Exception;
    }

    /** The name is that of the library, a space, and that of the activity. */
    Activity(String name) {
        this.name = name;
        key = name.replace(' ', ':') + ":" + UUID.randomUUID();
    }

    /** Leads to a call of {@link #completed}, possibly on another thread. */
    abstract void round(long number) throws Exception;

    /** Returns a line that starts with "damaged" or "missed" for each fault in the data. Changes nothing. */
    abstract List<String> check() throws Exception;

    final String key() {
        return key;
    }

    final void start() {
        print("started");
        worker.start();
    }

    final void awaitFirstRound(Instant deadline) throws InterruptedException, TimeoutException {
        if (!firstRound.await(millisUntil(deadline), TimeUnit.MILLISECONDS)) {
            throw new TimeoutException(name + " has completed no round");
        }
    }

    final void reportRounds() {
        reportsRounds = true;
    }

    /** Starts the check, which waits for the round in progress until the deadline. */
    final void finish(Instant deadline) {
        isStopping = true;
        new Thread(() -> {
            attempt(() -> worker.join(millisUntil(deadline)));
            if (worker.isAlive()) {
                print("error the last round has not ended");
            }
            while (!attempt(() -> check().forEach(this::print))) {
                pause();
            }
            checked.countDown();
        }).start();
    }

    final void awaitCheck(Instant deadline) throws InterruptedException {
        if (!checked.await(millisUntil(deadline), TimeUnit.MILLISECONDS)) {
            print("damaged the data cannot be read");
        }
    }

    final void completed() {
        firstRound.countDown();
        if (reportsRounds) {
            print("ok");
        }
    }

    final void failed(Throwable error) {
        Throwable cause = error;
        while (cause.getCause() != null) {
            cause = cause.getCause();
        }
        print("error " + cause.getClass().getSimpleName() + ": " + cause.getMessage());
    }

    /** Reports the step's error, and returns whether it had none. */
    final boolean attempt(Step step) {
        try {
            step.run();
            return true;
        } catch (Exception error) {
            failed(error);
            return false;
        }
    }

    static void pause() {
        try {
            Thread.sleep(PAUSE_MS);
        } catch (InterruptedException interruption) {
            Thread.currentThread().interrupt();
        }
    }

    private void repeatRounds() {
        for (long next = 1; !isStopping; next++) {
            long number = next;
            attempt(() -> round(number));
            pause();
        }
    }

    private void print(String text) {
        System.out.println(name + " " + text.replaceAll("\\s+", " "));
    }

    /** At least 1, because {@link Thread#join} takes 0 for no limit. */
    private static long millisUntil(Instant deadline) {
        return Math.max(1, Duration.between(Instant.now(), deadline).toMillis());
    }
}

package applications;

import java.time.Instant;
import java.util.List;
import java.util.Queue;
import java.util.concurrent.ConcurrentLinkedQueue;
import java.util.function.BiConsumer;

/** Sends each number to a channel, a queue or a stream. A round is complete when its number arrives. */
final class Deliveries extends Activity {
    /** How long a blocking pop waits. It is below the manual's timeouts. */
    static final int BLOCK_SECONDS = 2;
    private static final int SILENCE_SECONDS = 5;

    private final Ledger ledger = new Ledger();
    private final Queue<String> received = new ConcurrentLinkedQueue<>();
    private final BiConsumer<String, String> send;
    private volatile Instant lastProgress = Instant.now();

    Deliveries(String name, BiConsumer<String, String> send) {
        super(name);
        this.send = send;
    }

    /** Ignores null, which is the result of a pop that has timed out. */
    void receive(String number) {
        if (number != null) {
            received.add(number);
            lastProgress = Instant.now();
            completed();
        }
    }

    /** Repeats a blocking step on another thread, until the process ends. */
    void consume(Step step) {
        new Thread(() -> {
            while (true) {
                if (!attempt(step)) {
                    pause();
                }
            }
        }).start();
    }

    @Override
    void round(long number) {
        send.accept(key(), Long.toString(number));
        ledger.acknowledge(number);
        lastProgress = Instant.now();
    }

    @Override
    List<String> check() {
        while (!ledger.absentFrom(received).isEmpty()
                && Instant.now().isBefore(lastProgress.plusSeconds(SILENCE_SECONDS))) {
            pause();
        }
        // An element that returns to its queue arrives late, and listeners may run on several threads.
        return ledger.compare(received.stream().map(Long::valueOf).sorted().map(String::valueOf).toList(), "missed");
    }
}

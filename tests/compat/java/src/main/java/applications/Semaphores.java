package applications;

import java.util.List;
import java.util.concurrent.atomic.AtomicInteger;
import java.util.stream.Stream;
import org.redisson.api.RSemaphore;
import org.redisson.api.RedissonClient;

/** Moves permits between two semaphores of Redisson. With one, a repeated release could hide a repeated acquire. */
final class Semaphores extends Activity {
    private static final int PERMITS = 1_000_000;

    private final RSemaphore source;
    private final RSemaphore sink;
    private final Calls acquires = new Calls();
    private final Calls releases = new Calls();

    /** A call that has failed may have moved its permit. */
    private static final class Calls {
        private final AtomicInteger started = new AtomicInteger();
        private final AtomicInteger acknowledged = new AtomicInteger();

        void count(Step step) throws Exception {
            started.incrementAndGet();
            step.run();
            acknowledged.incrementAndGet();
        }

        Stream<String> compare(int permits, String verb) {
            if (acknowledged.get() <= permits && permits <= started.get()) {
                return Stream.empty();
            }
            return Stream.of("damaged %s to %s calls %s %s permits".formatted(acknowledged, started, verb, permits));
        }
    }

    Semaphores(RedissonClient client) {
        super("redisson semaphore");
        source = client.getSemaphore(key() + ":source");
        sink = client.getSemaphore(key() + ":sink");
        source.trySetPermits(PERMITS);
    }

    @Override
    void round(long number) throws Exception {
        acquires.count(source::acquire);
        releases.count(sink::release);
        completed();
    }

    @Override
    List<String> check() {
        return Stream.concat(acquires.compare(PERMITS - source.availablePermits(), "acquired"),
            releases.compare(sink.availablePermits(), "released")).toList();
    }
}

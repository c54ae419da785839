package applications;

import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.CopyOnWriteArrayList;
import java.util.concurrent.Future;
import org.redisson.api.RLock;
import org.redisson.api.RedissonClient;

/** Takes and releases a lock of Redisson. It is reentrant, so a script that runs twice leaves it held. */
final class Locks extends Activity {
    /** Redisson identifies a holder by a thread's ID, which its asynchronous calls take as an argument. */
    private static final long HOLDER = 1;
    private static final long WAITER = 2;
    /** Time for the waiter to subscribe. If it then misses the message, it waits for the lock's TTL of 30 s. */
    private static final long HOLD_MS = 30;

    private final RedissonClient client;
    private final boolean isContended;
    private final List<String> faults = new CopyOnWriteArrayList<>();
    /** Null during a round, and after an error, which leaves the lock's state unknown. */
    private volatile RLock released;

    private Locks(String name, RedissonClient client, boolean isContended) {
        super(name);
        this.client = client;
        this.isContended = isContended;
    }

    static Locks free(RedissonClient client) {
        return new Locks("redisson lock", client, false);
    }

    static Locks contended(RedissonClient client) {
        return new Locks("redisson waiter", client, true);
    }

    @Override
    void round(long number) throws Exception {
        RLock lock = released == null ? client.getLock(key() + ":" + number) : released;
        released = null;
        lock.lockAsync(HOLDER).get();
        if (isContended) {
            Future<Void> waiter = lock.lockAsync(WAITER);
            Thread.sleep(HOLD_MS);
            if (waiter.isDone()) {
                waiter.get();
                faults.add("damaged the lock had two holders in round " + number);
            }
            release(lock, HOLDER, number);
            waiter.get();
        }
        release(lock, isContended ? WAITER : HOLDER, number);
        released = lock;
        completed();
    }

    private void release(RLock lock, long holder, long number) throws Exception {
        lock.unlockAsync(holder).get();
        while (lock.isHeldByThread(holder)) {
            faults.add("damaged the lock was held after round " + number);
            lock.unlockAsync(holder).get();
        }
    }

    @Override
    List<String> check() {
        List<String> found = new ArrayList<>(faults);
        RLock lock = released;
        if (lock != null && lock.isLocked()) {
            found.add("damaged the lock is held");
        }
        return found;
    }
}

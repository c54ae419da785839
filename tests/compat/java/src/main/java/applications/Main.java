package applications;

import java.io.OutputStream;
import java.time.Instant;
import java.util.ArrayList;
import java.util.List;

/**
 * Runs the activities of several libraries until the standard input ends, and then checks their data.
 *
 * <p>The arguments are a mode and the libraries. The harness in tests/compat describes the output.
 */
public final class Main {
    private static final int START_SECONDS = 60;
    private static final int STOP_SECONDS = 20;
    private static final int CHECK_SECONDS = 20;

    private Main() {
    }

    public static void main(String[] arguments) throws Exception {
        haltOnException();
        if (arguments.length < 2) {
            throw new IllegalArgumentException("usage: single|sentinel|manual|replicas|cluster LIBRARY...");
        }
        Target target = Target.fromEnvironment(arguments[0]);
        List<Activity> activities = new ArrayList<>();
        for (String library : List.of(arguments).subList(1, arguments.length)) {
            activities.addAll(activitiesOf(library, target));
        }
        run(activities);
        Runtime.getRuntime().halt(0);
    }

    /** Otherwise the libraries' threads would keep the process alive after this one has failed. */
    static void haltOnException() {
        Thread.currentThread().setUncaughtExceptionHandler((thread, error) -> {
            error.printStackTrace();
            Runtime.getRuntime().halt(1);
        });
    }

    private static List<Activity> activitiesOf(String library, Target target) throws Exception {
        return switch (library) {
            case "jedis" -> WithJedis.activities(target);
            case "lettuce" -> WithLettuce.activities(target);
            case "redisson" -> WithRedisson.activities(target);
            case "spring" -> WithSpring.activities(target);
            default -> throw new IllegalArgumentException("unknown library: " + library);
        };
    }

    private static void run(List<Activity> activities) throws Exception {
        activities.forEach(Activity::start);
        // A first round loads classes, which would look like a pause.
        Instant deadline = Instant.now().plusSeconds(START_SECONDS);
        for (Activity activity : activities) {
            activity.awaitFirstRound(deadline);
        }
        System.out.println("ready");
        activities.forEach(Activity::reportRounds);

        System.in.transferTo(OutputStream.nullOutputStream());

        Instant stopped = Instant.now().plusSeconds(STOP_SECONDS);
        activities.forEach(activity -> activity.finish(stopped));
        for (Activity activity : activities) {
            activity.awaitCheck(stopped.plusSeconds(CHECK_SECONDS));
        }
        synchronized (System.out) {
            System.out.println("done");
            // No other thread prints after that line.
            System.out.close();
        }
    }
}

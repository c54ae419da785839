package applications;

import java.util.List;
import java.util.function.BiConsumer;
import java.util.function.UnaryOperator;

/** Writes a key once, and reads it in each round. */
final class Reads extends Activity {
    private static final String VALUE = "written";

    private final UnaryOperator<String> get;

    Reads(String name, BiConsumer<String, String> set, UnaryOperator<String> get) {
        super(name);
        this.get = get;
        set.accept(key(), VALUE);
    }

    @Override
    void round(long number) {
        // A replica of Redis may not have it yet.
        if (VALUE.equals(get.apply(key()))) {
            completed();
        }
    }

    @Override
    List<String> check() {
        return VALUE.equals(get.apply(key())) ? List.of() : List.of("damaged the value is lost");
    }
}

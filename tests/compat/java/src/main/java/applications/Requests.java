package applications;

import java.util.List;
import java.util.function.BiConsumer;
import java.util.function.Function;

/** Appends each number to a list, which must then have them once and in order. */
final class Requests extends Activity {
    private final Ledger ledger = new Ledger();
    private final BiConsumer<String, String> push;
    private final Function<String, List<String>> read;

    Requests(String name, BiConsumer<String, String> push, Function<String, List<String>> read) {
        super(name);
        this.push = push;
        this.read = read;
    }

    @Override
    void round(long number) {
        push.accept(key(), Long.toString(number));
        ledger.acknowledge(number);
        completed();
    }

    @Override
    List<String> check() {
        return ledger.compare(read.apply(key()), "damaged");
    }
}

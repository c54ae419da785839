package applications;

import java.util.ArrayList;
import java.util.Collection;
import java.util.HashSet;
import java.util.List;
import java.util.Set;
import java.util.TreeSet;

/** The numbers whose writes were acknowledged. Any other number may be found once, in any position. */
final class Ledger {
    private final Set<Long> acknowledged = new TreeSet<>();

    synchronized void acknowledge(long number) {
        acknowledged.add(number);
    }

    synchronized List<String> absentFrom(Collection<String> found) {
        Set<String> present = new HashSet<>(found);
        return acknowledged.stream().map(String::valueOf).filter(number -> !present.contains(number)).toList();
    }

    /** Returns a line for each number that is repeated, reordered or absent. The last kind gets the given verdict. */
    synchronized List<String> compare(Collection<String> found, String verdict) {
        List<String> faults = new ArrayList<>();
        Set<Long> seen = new HashSet<>();
        long previous = 0;
        for (String text : found) {
            long number = Long.parseLong(text);
            if (!seen.add(number)) {
                faults.add("damaged " + number + " is repeated");
            } else if (acknowledged.contains(number)) {
                if (number < previous) {
                    faults.add("damaged " + number + " follows " + previous);
                }
                previous = number;
            }
        }
        absentFrom(found).forEach(number -> faults.add(verdict + " " + number + " is lost"));
        return faults;
    }
}

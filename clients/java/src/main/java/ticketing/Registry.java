package ticketing;

import java.util.Collection;
import java.util.Map;
import java.util.concurrent.CompletableFuture;
import java.util.concurrent.ConcurrentSkipListMap;
import java.util.concurrent.atomic.AtomicLong;

/** A collection that callers share with the {@link Loop}. A ConcurrentHashMap would lock to change it. */
final class Registry<T> {
    private final Map<Long, T> entries = new ConcurrentSkipListMap<>();
    private final AtomicLong sequence = new AtomicLong();

    /** Adds an entry, and returns the task that removes it. */
    Runnable add(T entry) {
        Long id = sequence.getAndIncrement();
        entries.put(id, entry);
        return () -> entries.remove(id);
    }

    /** Adds an entry until a future is done. */
    void addUntil(T entry, CompletableFuture<?> end) {
        Runnable remove = add(entry);
        end.whenComplete((result, error) -> remove.run());
    }

    Collection<T> entries() {
        return entries.values();
    }
}

package ticketing;

import java.util.Arrays;
import java.util.Collection;
import java.util.concurrent.CompletionStage;
import java.util.concurrent.Flow;
import java.util.concurrent.Future;
import java.util.stream.BaseStream;

/** What a returned value may leave unfinished. It is decided once for each class. */
enum ValueKind {
    PLAIN, ARRAY, COLLECTION, FUTURE, STREAM, PUBLISHER, PROCESS, THREAD;

    private static final ValueKind[] ALL = values();
    /** A constant that was stored in a class of the JDK would keep this library's class loader alive. */
    private static final ClassValue<Integer> ORDINALS = new ClassValue<>() {
        @Override
        protected Integer computeValue(Class<?> type) {
            return classify(type).ordinal();
        }
    };

    static ValueKind of(Object value) {
        return value == null ? PLAIN : ALL[ORDINALS.get(value.getClass())];
    }

    private static ValueKind classify(Class<?> type) {
        // Another library's collection may load its elements lazily, and its stream may present loaded data.
        boolean isOfJdk = type.getClassLoader() == null;
        if (Object[].class.isAssignableFrom(type)) {
            return ARRAY;
        } else if (isOfJdk && Collection.class.isAssignableFrom(type)) {
            return COLLECTION;
        } else if (isOfJdk && BaseStream.class.isAssignableFrom(type)) {
            return STREAM;
        } else if (Future.class.isAssignableFrom(type) || CompletionStage.class.isAssignableFrom(type)) {
            return FUTURE;
        } else if (Process.class.isAssignableFrom(type)) {
            return PROCESS;
        } else if (Thread.class.isAssignableFrom(type)) {
            return THREAD;
        }
        return isPublisher(type) ? PUBLISHER : PLAIN;
    }

    private static boolean isPublisher(Class<?> type) {
        return type == Flow.Publisher.class || type.getName().equals("org.reactivestreams.Publisher")
                || type.getSuperclass() != null && isPublisher(type.getSuperclass())
                || Arrays.stream(type.getInterfaces()).anyMatch(ValueKind::isPublisher);
    }
}

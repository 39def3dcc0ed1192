package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;
import static org.junit.jupiter.api.Assertions.assertTrue;

import java.lang.ref.WeakReference;
import java.lang.reflect.Method;
import java.net.URL;
import java.net.URLClassLoader;
import org.junit.jupiter.api.Test;

class ValueKindTest {
    /** An application server discards the class loader of an application that it redeploys. */
    @Test
    void inspectedClassDoesNotKeepTheLibraryLoaded() throws Exception {
        WeakReference<ClassLoader> loader = inspectInOwnLoader("a string");
        System.gc();
        assertTrue(loader.refersTo(null));
    }

    private static WeakReference<ClassLoader> inspectInOwnLoader(Object value) throws Exception {
        URL[] library = {ValueKind.class.getProtectionDomain().getCodeSource().getLocation()};
        try (var loader = new URLClassLoader(library, null)) {
            Method of = loader.loadClass(ValueKind.class.getName()).getDeclaredMethod("of", Object.class);
            of.setAccessible(true);
            assertEquals("PLAIN", of.invoke(null, value).toString());
            return new WeakReference<>(loader);
        }
    }
}

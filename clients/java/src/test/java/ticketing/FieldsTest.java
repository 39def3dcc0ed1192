package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import com.google.gson.JsonParser;
import java.util.List;
import org.junit.jupiter.api.Test;

class FieldsTest {
    private static void assertJson(String expected, String actual) {
        assertEquals(JsonParser.parseString(expected), JsonParser.parseString(actual));
    }

    @Test
    void valuesKeepTheirTypesAloneAndInABatch() {
        Fields fields = new Fields().add("keys", List.of("<a>", "\u00e9")).add("label", "\"\\\n\u2028")
                .add("position", (String) null).add("wait", 0).add("shared", true);
        String members = "'keys':['<a>','\u00e9'],'label':'\"\\\\\\n\u2028','wait':0,'shared':true";
        assertJson("{" + members + "}", fields.encode());
        List<String> operations = List.of(fields.encodeAs("acquire"), new Fields().encodeAs("cancel"));
        String list = "'operations':[{'op':'acquire'," + members + "},{'op':'cancel'}]";
        assertJson("{" + list + "}", Fields.encodeBatch(false, operations));
        assertJson("{'patient':true," + list + "}", Fields.encodeBatch(true, operations));
    }
}

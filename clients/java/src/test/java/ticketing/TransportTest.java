package ticketing;

import static org.junit.jupiter.api.Assertions.assertEquals;

import java.net.InetAddress;
import java.util.ArrayList;
import java.util.List;
import java.util.concurrent.FutureTask;
import org.junit.jupiter.api.Test;

/** The connections that a client's lanes share. */
class TransportTest extends Fixture {
    @Test
    void fromSixteenConnectionsANewOneReplacesOneIdleConnection() throws Exception {
        assertEquals(List.of(8, 7, 0), idleAfterMakingRoomAtThirdNode(8, 7, 0));
        assertEquals(List.of(7, 8, 0), idleAfterMakingRoomAtThirdNode(8, 8, 0));
        assertEquals(List.of(0, 29, 0), idleAfterMakingRoomAtThirdNode(0, 30, 0));
    }

    @Test
    void reuseClosesNoConnection() throws Exception {
        assertEquals(List.of(15, 15, 1), idleAfterMakingRoomAtThirdNode(15, 15, 1));
    }

    private List<Integer> idleAfterMakingRoomAtThirdNode(int... idle) throws Exception {
        var config = new Config().urls("http://127.0.0.1:1", "http://127.0.0.1:2", "http://127.0.0.1:3");
        var transport = new Transport(config, host(InetAddress::getAllByName));
        var counts = new FutureTask<>(() -> {
            var nodes = new ArrayList<Node>();
            Node node = transport.nodes.preferred();
            for (int count : idle) {
                for (int index = 0; index < count; index++) {
                    node.keep(new Connection(null, node.handshakes, false), 0);
                }
                nodes.add(node);
                node = transport.nodes.after(node);
            }
            transport.makeRoomFor(nodes.get(2));
            return nodes.stream().map(Node::idleConnections).toList();
        });
        transport.loop.execute(counts);
        try {
            return counts.get();
        } finally {
            transport.close();
        }
    }
}

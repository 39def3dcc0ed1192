//! Listening for the V3 and T2 protocol variants.

use std::io::{Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::thread;

use ticketing_proto::server::Wire;
use ticketing_proto::wire::auth::Secret;
use ticketing_proto::wire::v3::{Greeting, Place};
use ticketing_testkit::adapter::Adapter;
use ticketing_testkit::on_each_adapter;
use ticketing_testkit::peer::TEST_TIMEOUT;
use ticketing_testkit::server::{Prepared, config};

on_each_adapter! {
    a_token_from_one_protocol_is_valid_on_another,
}

struct Client(TcpStream);

impl Client {
    fn connect(address: SocketAddr) -> Self {
        let stream = TcpStream::connect(address).unwrap();
        stream.set_read_timeout(Some(TEST_TIMEOUT)).unwrap();
        Self(stream)
    }

    fn send(&mut self, bytes: &[&[u8]]) {
        self.0.write_all(&bytes.concat()).unwrap();
    }

    fn receive<const N: usize>(&mut self) -> [u8; N] {
        let mut bytes = [0; N];
        self.0.read_exact(&mut bytes).unwrap();
        bytes
    }
}

fn a_token_from_one_protocol_is_valid_on_another(adapter: Adapter) {
    for &flavour in adapter.flavours() {
        let local = SocketAddr::from(([127, 0, 0, 1], 0));
        let mut config = config();
        config.listen = vec![(Wire::V3, local), (Wire::T2, local)];
        let Prepared { addresses, others, handle, serve } = flavour.prepare(&[], config).unwrap();
        assert_eq!(addresses, []);
        let [(Wire::V3, v3), (Wire::T2, t2)] = others[..] else { panic!("{others:?}") };
        let serving = thread::spawn(serve);

        let mut t2 = Client::connect(t2);
        t2.receive::<51>();
        t2.send(&[&[b'x'; 43], b"\n", &[b'A', 0, 0, 0, 30, 0, 0, 0, 0, 0, 0, 0, 7], b"k\n"]);
        let acquired: [u8; 19] = t2.receive();
        assert_eq!((acquired[0], &acquired[9..]), (b'A', &b"\0\0\0\0\0\0\0\x07k\n"[..]));

        let mut v3 = Client::connect(v3);
        let greeting: [u8; 28] = v3.receive();
        let nonce = greeting[12..].try_into().unwrap();
        v3.send(&[&Greeting::new(Place::Single, nonce).proof(&Secret::default())]);
        assert_eq!(v3.receive(), [1]);
        v3.send(&[&[b'R', 0, 17, 0, 0, 0, 0, 0, 0, 0, 9], &acquired[1..9], b"k"]);
        assert_eq!(v3.receive(), [b'R', 0, 8, 0, 0, 0, 0, 0, 0, 0, 9]);

        handle.shut_down();
        drop((t2, v3));
        serving.join().unwrap().unwrap();
    }
}

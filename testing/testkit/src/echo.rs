//! An echo server for benchmarks: it uses the real codec, but has no lock table.

use std::io;

use ticketing_proto::id::Token;
use ticketing_proto::wire::{Acquire, Decoder, FromClient, Release, Reply, Request, auth};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

/// Serves one connection until it closes.
pub async fn serve(mut stream: TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.write_all(&challenge()).await?;
    stream.read_exact(&mut [0; auth::TEXT_LEN + 1]).await?;
    let (mut space, mut decoder) = ([0; 4096], Decoder::new());
    let (mut last_token, mut output) = (0, Vec::new());
    while let len @ 1.. = stream.read(&mut space).await? {
        answer(&mut decoder, &space[..len], &mut last_token, &mut output)?;
        stream.write_all(&output).await?;
        output.clear();
    }
    Ok(())
}

/// Returns the fixed challenge of the echo server, which accepts any response.
pub fn challenge() -> Vec<u8> {
    let mut challenge = Vec::new();
    auth::encode_challenge(&[b'x'; auth::TEXT_LEN], &mut challenge);
    challenge
}

/// Encodes the echo server's replies to `input`: every acquire and release succeeds.
pub fn answer(
    decoder: &mut Decoder<FromClient>,
    mut input: &[u8],
    last_token: &mut u64,
    output: &mut Vec<u8>,
) -> io::Result<()> {
    while let Some(frame) = decoder.next(&mut input).map_err(io::Error::other)? {
        let reply = match Request::parse(frame).map_err(io::Error::other)? {
            Request::Acquire(Acquire { owner, key, .. }) => {
                *last_token += 1;
                let token = Token::new(*last_token).ok_or(io::ErrorKind::InvalidData)?;
                Reply::Acquired { token, owner, key }
            }
            Request::Release(Release { token, key }) => Reply::Released { token, key },
        };
        reply.encode(output);
    }
    Ok(())
}

//! Tests of the stream, with tungstenite as the client.

use futures_util::{SinkExt as _, StreamExt as _};
use tokio::io::{AsyncWriteExt as _, duplex};
use tokio_tungstenite::WebSocketStream;
use tokio_tungstenite::tungstenite::Message;
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::{CloseFrame, Role};

use super::*;

#[tokio::test]
async fn fragments_pings_and_the_close_survive_any_split_and_leave_no_buffer() {
    let payload: Vec<u8> = (0..70_001).map(|position| (position % 251) as u8).collect();
    let close = Message::Close(Some(CloseFrame { code: CloseCode::Away, reason: "".into() }));
    for pipe_bytes in [1, 3, 7, 4_099, 1 << 20] {
        let (client, server) = duplex(pipe_bytes);
        let mut server = WebSocketByteStream::new(server);
        let serving = async {
            let mut received = vec![0; payload.len()];
            server.read_exact(&mut received).await.unwrap();
            server.write_all(&received).await.unwrap();
            server.flush().await.unwrap();
            assert_eq!([server.incoming.capacity(), server.outgoing.capacity()], [0, 0]);
            assert_eq!(server.read(&mut received).await.unwrap(), 0);
            server.shutdown().await.unwrap();
        };
        let asking = async {
            let mut client = WebSocketStream::from_raw_socket(client, Role::Client, None).await;
            let frame = |bytes: &[u8], data, is_final| {
                Message::Frame(Frame::message(bytes.to_vec(), OpCode::Data(data), is_final))
            };
            client.send(frame(&payload[..201], Data::Binary, false)).await.unwrap();
            client.send(Message::Ping("hello".into())).await.unwrap();
            assert_eq!(client.next().await.unwrap().unwrap(), Message::Pong("hello".into()));
            client.send(frame(&[], Data::Continue, false)).await.unwrap();
            client.send(frame(&payload[201..], Data::Continue, true)).await.unwrap();
            let mut echo = Vec::new();
            while echo.len() < payload.len() {
                echo.extend(client.next().await.unwrap().unwrap().into_data());
            }
            assert_eq!(echo, payload);
            client.send(close.clone()).await.unwrap();
            assert_eq!(client.next().await.unwrap().unwrap(), close);
        };
        tokio::join!(serving, asking);
    }
}

#[tokio::test]
async fn invalid_frames_end_the_stream_with_an_error() {
    let cases: [(&str, &[u8]); 9] = [
        ("text", b"\x81\x81maskx"),
        ("no mask", b"\x82\x01x"),
        ("a reserved bit", b"\xC2\x81maskx"),
        ("a reserved opcode", b"\x83\x81maskx"),
        ("a continuation of nothing", b"\x80\x81maskx"),
        ("a message within another", b"\x02\x80mask\x82\x81maskx"),
        ("a fragmented ping", b"\x09\x80mask"),
        ("a long ping", b"\x89\xFE\x00\x7Emask"),
        ("half a close code", b"\x88\x81maskx"),
    ];
    for (case, bytes) in cases {
        let mut server = WebSocketByteStream::new(tokio::io::join(bytes, tokio::io::sink()));
        assert!(server.read(&mut [0; 8]).await.is_err(), "{case}");
    }
}

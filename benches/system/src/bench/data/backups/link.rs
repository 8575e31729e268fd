//! A TCP proxy that limits uploads to the store to 1 Gbit/s. Without it, the store is limited by the CPUs that it
//! shares with the worker.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

/// What the link buffers.
const QUEUE: Duration = Duration::from_millis(10);

/// The port of the near end, until this process ends.
pub(super) fn to(port: u16) -> io::Result<u16> {
    let (listener, busy_until) = (TcpListener::bind("127.0.0.1:0")?, Arc::new(Mutex::new(Instant::now())));
    let near: u16 = listener.local_addr()?.port();
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let busy_until: Arc<Mutex<Instant>> = Arc::clone(&busy_until);
            thread::spawn(move || carry(client, port, &busy_until));
        }
    });
    Ok(near)
}

fn carry(mut client: TcpStream, port: u16, busy_until: &Mutex<Instant>) -> io::Result<()> {
    let mut server = TcpStream::connect(("127.0.0.1", port))?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    [&from, &to].iter().try_for_each(|stream| stream.set_nodelay(true))?;
    thread::spawn(move || io::copy(&mut from, &mut to).and(to.shutdown(Shutdown::Both)));
    let mut buffer: Vec<u8> = vec![0; 256 << 10];
    while let length @ 1.. = client.read(&mut buffer)? {
        let mut until = busy_until.lock().unwrap_or_else(PoisonError::into_inner);
        *until = (*until).max(Instant::now()) + Duration::from_nanos(8 * length as u64);
        let wait: Duration = until.saturating_duration_since(Instant::now() + QUEUE);
        drop(until);
        thread::sleep(wait);
        server.write_all(&buffer[..length])?;
    }
    server.shutdown(Shutdown::Write)
}

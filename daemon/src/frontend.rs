// SPDX-License-Identifier: MIT OR Apache-2.0

//! The interfaces for users and monitoring: Varlink, 9P and HTTP.

pub mod files;
pub mod http;
pub mod varlink;

use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::TcpListener;

/// Pause between attempts to listen.
const BIND_AGAIN: Duration = Duration::from_secs(5);

/// Waits until the address can be used.
async fn bind(addr: SocketAddr, purpose: &str) -> TcpListener {
    let mut told = false;
    loop {
        match TcpListener::bind(addr).await {
            Ok(listener) => return listener,
            Err(e) if !std::mem::replace(&mut told, true) => {
                tracing::error!("cannot listen on {addr} for {purpose}, trying again: {e}")
            }
            Err(_) => {}
        }
        tokio::time::sleep(BIND_AGAIN).await;
    }
}

//! The parts of IPv4 and TCP that the switch needs: the destination of a packet, and how to reset
//! its connection.

use std::net::Ipv4Addr;

use etherparse::{Ipv4HeaderSlice, Ipv4Slice, PacketBuilder, TcpSlice, ip_number};

const TTL: u8 = 64;

/// Returns the destination of an IPv4 packet, or `None` for any other packet.
pub(super) fn destination(packet: &[u8]) -> Option<Ipv4Addr> {
    Ipv4HeaderSlice::from_slice(packet).ok().map(|header| header.destination_addr())
}

/// Returns the two resets that end a packet's connection: one for its sender, one for its receiver.
/// Returns `None` if there is no connection to end.
pub(super) fn resets(packet: &[u8]) -> Option<(Vec<u8>, Option<Vec<u8>>)> {
    let ip = Ipv4Slice::from_slice(packet).ok()?;
    if ip.payload().ip_number != ip_number::TCP || ip.payload().fragmented {
        return None;
    }
    let tcp = TcpSlice::from_slice(ip.payload().payload).ok()?;
    if tcp.rst() {
        return None; // resets are not answered, or they would go on for ever
    }
    let from = ip.header().source();
    let to = ip.header().destination();
    // A reset is accepted only with the expected sequence number: the packet's acknowledgement
    // number, if it has one.
    let seq = if tcp.ack() { tcp.acknowledgment_number() } else { 0 };
    let mut back = PacketBuilder::ipv4(to, from, TTL)
        .tcp(tcp.destination_port(), tcp.source_port(), seq, 0)
        .rst();
    if !tcp.ack() {
        // SYN and FIN count as one byte each in sequence numbers.
        let len =
            u32::try_from(tcp.payload().len()).ok()? + u32::from(tcp.syn()) + u32::from(tcp.fin());
        back = back.ack(tcp.sequence_number().wrapping_add(len));
    }
    let forth = PacketBuilder::ipv4(from, to, TTL)
        .tcp(tcp.source_port(), tcp.destination_port(), tcp.sequence_number(), 0)
        .rst();
    // If the first packet was dropped, the receiver has no connection to reset.
    let is_first = tcp.syn() && !tcp.ack();
    Some((written(back)?, if is_first { None } else { Some(written(forth)?) }))
}

fn written(packet: etherparse::PacketBuilderStep<etherparse::TcpHeader>) -> Option<Vec<u8>> {
    let mut bytes = Vec::new();
    packet.write(&mut bytes, &[]).ok()?;
    Some(bytes)
}

#[cfg(test)]
mod tests {
    use etherparse::{PacketBuilderStep, TcpHeader};

    use super::*;

    type Packet = PacketBuilderStep<TcpHeader>;

    /// Builds a TCP packet from port 4000 to 7117, whose flags `with` sets.
    fn packet(with: impl FnOnce(Packet) -> Packet, data: &[u8]) -> Vec<u8> {
        let mut bytes = Vec::new();
        with(PacketBuilder::ipv4([10, 0, 0, 1], [10, 0, 0, 2], TTL).tcp(4000, 7117, 100, 0))
            .write(&mut bytes, data)
            .unwrap();
        bytes
    }

    fn header(packet: &[u8]) -> TcpHeader {
        TcpSlice::from_slice(Ipv4Slice::from_slice(packet).unwrap().payload().payload)
            .unwrap()
            .to_header()
    }

    #[test]
    fn a_reset_has_the_sequence_numbers_that_both_ends_expect() {
        let (back, forth) = resets(&packet(|packet| packet.ack(500), b"hello")).unwrap();
        assert_eq!(destination(&back), Some(Ipv4Addr::new(10, 0, 0, 1)));
        let back = header(&back);
        assert_eq!(
            (back.source_port, back.destination_port, back.sequence_number, back.rst, back.ack),
            (7117, 4000, 500, true, false)
        );
        let forth = header(&forth.unwrap());
        assert_eq!(
            (
                forth.source_port,
                forth.destination_port,
                forth.sequence_number,
                forth.rst,
                forth.ack
            ),
            (4000, 7117, 100, true, false)
        );
    }

    #[test]
    fn a_new_connection_is_refused_with_a_reset() {
        let (back, forth) = resets(&packet(Packet::syn, b"")).unwrap();
        let back = header(&back);
        assert_eq!(
            (back.sequence_number, back.acknowledgment_number, back.rst, back.ack),
            (0, 101, true, true)
        );
        assert_eq!(forth, None, "there is nothing at the other end yet");
    }

    #[test]
    fn packets_that_belong_to_no_connection_are_not_reset() {
        assert_eq!(resets(&packet(Packet::rst, b"")), None);
        let whole = packet(|packet| packet.ack(500), b"");
        let mut udp = whole.clone();
        udp[9] = 17;
        assert_eq!(resets(&udp), None);
        assert_eq!(destination(&[0x60; 40]), None, "IPv6");
        for len in 0..whole.len() {
            assert_eq!(resets(&whole[..len]), None, "cut at {len}");
        }
    }
}

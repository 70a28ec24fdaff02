#!/usr/bin/perl
# Tests the network between hosts that have no relupd yet. It needs only perl-base, which every Debian has.
#
#   probe.pl serve IP PORT TCP_PORT...             prints "ready", and answers on the ports until stdin ends
#   probe.pl reach FROM_IP IP PORT/PROTOCOL ...    prints each of these pairs that responds, with "open" or "refused"
use strict;
use warnings;
use IO::Select;
use IO::Socket::IP;

# A QUIC packet with a reserved version. A running daemon answers it with the versions that it supports.
my $PACKET = pack 'C N C/a C/a x1177', 0xc0, 0x1a2a3a4a, 'relupctl', 'relupctl';
my $SECONDS = 4;

sub serve {
    my ($ip, $port, @others) = @_;
    my %at = (LocalHost => $ip, LocalPort => $port);
    my $tcp = IO::Socket::IP->new(%at, Listen => 128, ReuseAddr => 1) or die "$!\n";
    my $udp = IO::Socket::IP->new(%at, Proto => 'udp') or die "$!\n";
    # If one of these is in use, its program answers instead.
    my @held = map { IO::Socket::IP->new(LocalHost => $ip, LocalPort => $_, Listen => 128, ReuseAddr => 1) } @others;
    print "ready\n";
    while (my @ready = IO::Select->new(\*STDIN, $udp)->can_read) {
        last if grep { $_ != $udp } @ready;
        my $peer = $udp->recv(my $packet, 2048);
        $udp->send('pong', 0, $peer) if $peer;
    }
    return;
}

sub reach {
    my ($from, $ip, $port, $protocol) = @_;
    my %to = (LocalHost => $from, PeerHost => $ip, PeerPort => $port, Proto => $protocol);
    my $socket = IO::Socket::IP->new(%to, Timeout => $SECONDS);
    if (!$socket) {
        # A proxy resets the connections of hosts that are not its peers yet. The handshake has passed the firewall.
        return 'open' if $!{ECONNRESET} || $!{EPIPE};
        return $!{ECONNREFUSED} && 'refused';
    }
    return 'open' if $protocol eq 'tcp';
    for (1 .. 2 * $SECONDS) {
        $socket->send($PACKET);
        return defined($socket->recv(my $reply, 2048)) && 'open' if IO::Select->new($socket)->can_read(0.5);
    }
    return 0;
}

STDOUT->autoflush(1);
my ($mode, $own, @rest) = @ARGV;
if ($mode eq 'serve') {
    serve($own, @rest);
    exit;
}
while (my ($ip, $port) = splice @rest, 0, 2) {
    next if fork // die "cannot fork: $!\n";
    my $result = reach($own, $ip, split m{/}, $port);
    print "$ip $port $result\n" if $result;
    exit;
}
1 while wait > 0;

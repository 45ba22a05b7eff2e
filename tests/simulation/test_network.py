"""Delays in one direction of the simulated network."""

from random import Random

from twisted.internet.endpoints import TCP4ClientEndpoint, connectProtocol
from twisted.internet.protocol import Factory, Protocol

from kvdb.simulation.network import SimulatedNetwork, SimulatedReactor
from kvdb.simulation.timeline import Timeline


def test_a_delay_keeps_the_order_and_the_intervals_of_writes():
    timeline = Timeline()
    network = SimulatedNetwork(timeline, Random(1), split=0.0)
    received = []

    class Receiver(Protocol):
        def dataReceived(self, data):
            received.append((round(timeline.now, 1), data))

        def connectionLost(self, reason):
            received.append((round(timeline.now, 1), None))

    near, far = (
        SimulatedReactor(timeline, lambda: None, network=network, host=host)
        for host in ("10.0.0.1", "10.0.0.2")
    )
    far.power_on()
    far.listenTCP(80, Factory.forProtocol(Receiver))
    sender = Protocol()
    connectProtocol(TCP4ClientEndpoint(near, far.host, 80), sender)
    timeline.run(1.0)
    network.delays[near.host, far.host] = 2.0
    timeline.at(1.0, sender.transport.write, b"a")
    timeline.at(1.5, sender.transport.write, b"b")
    timeline.at(1.6, network.delays.clear)
    timeline.at(1.7, sender.transport.write, b"c")
    timeline.at(1.8, sender.transport.loseConnection)
    timeline.run(5.0)
    assert received == [(3.0, b"a"), (3.5, b"bc"), (3.5, None)]

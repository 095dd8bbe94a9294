"""See what the common faults do to processes, the network and disks, without asking a simulator for its counts."""

from rafttest.virtual.disk import VirtualDisk
from rafttest.virtual.network import VirtualNetwork
from rafttest.virtual.process import Process


def watch_effects(patch):
    """Return a set that gets the name of each common fault when it has an effect."""
    seen = set()
    power_losses = []
    begin_step = Process.begin_step
    lose_power = VirtualDisk.lose_power
    wait = VirtualDisk.wait
    send = VirtualNetwork._later

    def watched_step(process):
        was_alive = process.is_alive
        losses = len(power_losses)
        is_done = begin_step(process)
        if was_alive and not process.is_alive:
            seen.add("power" if len(power_losses) > losses else "crash")
        elif was_alive and not is_done:
            seen.add("pause")
        return is_done

    def watched_loss(disk):
        power_losses.append(disk)
        return lose_power(disk)

    def watched_wait(disk, least=0.0):
        seconds = wait(disk, least)
        if seconds > least:
            seen.add("slow-disk")
        return seconds

    def watched_send(network, sender, to, call, at=0.0):
        arrival = send(network, sender, to, call, at)
        if arrival - network.loop.now > network.link_seconds.get(sender, 0.0) > 0.0:
            seen.add("slow-link")
        if any((one, other) in network.cut for one, other, _ in network._waiting[-1:]):
            seen.add("cut")
        return arrival

    patch.setattr(Process, "begin_step", watched_step)
    patch.setattr(VirtualDisk, "lose_power", watched_loss)
    patch.setattr(VirtualDisk, "wait", watched_wait)
    patch.setattr(VirtualNetwork, "_later", watched_send)
    return seen

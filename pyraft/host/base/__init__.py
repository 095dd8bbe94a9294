"""What every layer of the host uses: threads, forks, counters, and the bytes of requests and sessions."""

"""One process of the store: its start, its port and its logs.

node            Node: puts the host, the store and the API together; the command `serve`
listener        the port for HTTP clients
fast_path       serves the frequent requests without aiohttp's application layer
heads           a connection's cache of parsed header lines
lost_revisions  skips revisions after a recovery or a restore
removal         when a removed node may exit
logs            as text or JSON
"""

module http_client

go 1.25

require load v0.0.0

replace load => ../load

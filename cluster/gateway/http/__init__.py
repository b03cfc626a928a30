"""The gateway's HTTP/1.1 side: etcd's JSON API, WebSockets, and the pages of the client port."""

"""Requests to web servers: allowed hosts, proxies, logins, and the rules of HTTP caches."""

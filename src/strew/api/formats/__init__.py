"""What server and client exchange: bodies, query parameters, reports and errors."""

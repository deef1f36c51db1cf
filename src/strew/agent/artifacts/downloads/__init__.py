"""The steps of a download, its reports, and the repair of damaged copies."""

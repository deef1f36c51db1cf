"""The dashboard: a page that shows what the API of its own process tells, and its files.

The page is plain ES modules without a build. static/vendor has copies of its libraries.
"""

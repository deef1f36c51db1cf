"""Lists and reads the objects of S3, Google Cloud Storage and Azure Blob Storage."""

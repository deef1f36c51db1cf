"""The endpoints and credentials of AWS, Google Cloud and Azure."""

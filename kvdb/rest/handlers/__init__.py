"""The handlers of the HTTP API's endpoints, which `kvdb.rest.endpoints` lists."""

"""The handlers of the HTTP API's endpoints, which `kvdb.api.rest.endpoints` lists."""

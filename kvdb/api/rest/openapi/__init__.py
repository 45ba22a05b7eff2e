"""
The OpenAPI 3.1 description of the HTTP API.

::

    document             builds it from the table of endpoints
    operations, schemas  describe each endpoint, and the JSON bodies
    vocabulary           builds the objects of OpenAPI

`document` builds the description from the table of endpoints, `operations` describes
each row of that table, and `schemas` describes the JSON bodies.
`kvdb.api.rest.endpoints` imports them at the first request for the description, so a
member's start does not pay for them.
"""

"""The SDKs inside other programs: web servers, serverless runtimes and test runners."""

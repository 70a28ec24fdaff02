[limit: 1]

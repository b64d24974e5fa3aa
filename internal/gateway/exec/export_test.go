package exec

// SameShape is sameShape, for the tests on real servers.
var SameShape = sameShape

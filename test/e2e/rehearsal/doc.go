// Package rehearsal tests the rehearse commands on real clusters. Package imports has that of an
// import.
package rehearsal

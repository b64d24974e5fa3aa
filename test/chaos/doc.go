// Package chaos tests that a cluster recovers by itself from overlapping faults and keeps every
// acknowledged transaction.
//
// The package contains only tests, which need real MySQL and MariaDB servers and the whole machine.
package chaos

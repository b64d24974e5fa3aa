package blockers

import (
	"strings"
	"testing"
)

const innodbStatus = "MySQL thread id 3, in a past deadlock\nTABLE LOCK table `a`.`old` trx id 1 lock mode IX\n" +
	"---TRANSACTION 5, ACTIVE 2 sec\nMariaDB thread id 12, OS thread handle 1\n" +
	"TABLE LOCK table `a`.`t``1` /* Partition `p0` */ trx id 5 lock mode IX\n" +
	"---TRANSACTION 6, ACTIVE (PREPARED) 9 sec recovered trx\nTABLE LOCK table `a`.`xa` trx id 6 lock mode IX\n"

func TestParseInnoDBLocks(t *testing.T) {
	if got := parseInnoDBLocks(innodbStatus); len(got) != 1 || !got[tableLock{"12", "`a`.`t``1`"}] {
		t.Errorf("got %v", got)
	}
}

func FuzzParseInnoDBLocks(f *testing.F) {
	f.Add(innodbStatus)
	f.Fuzz(func(t *testing.T, status string) {
		for l := range parseInnoDBLocks(status) {
			if !strings.Contains(status, "thread id "+l.connection+",") || !strings.Contains(status, l.table) {
				t.Errorf("%v is not in the input", l)
			}
		}
	})
}

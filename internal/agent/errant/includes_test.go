package errant

import "testing"

func TestFileMayHaveMoreTransactions(t *testing.T) {
	const own = "a3f7306a-05bb-11f2-bb8a-02fc00000001:1"
	const both = "a3f1fa84-05bb-11f2-8dd7-02fc00000001:938," + own
	for pair, want := range map[[2]string]bool{
		{both, own}: true, {own, both}: false, {"0-2-7", "0-2-7"}: true, {"0-2-7", "0-2-6"}: false,
	} {
		if got := includes(pair[0], pair[1]); got != want {
			t.Errorf("%s includes %s: got %t", pair[0], pair[1], got)
		}
	}
}

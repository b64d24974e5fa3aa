package tally

import (
	"testing"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/redo"
)

// TestWorkOfAgents covers statements that agents send at times of their own. If one counted as
// foreground work, any test of costs could fail now and then.
func TestWorkOfAgents(t *testing.T) {
	const nextValues = "CALL _pelorus.next_values('counter', 0, 0, 0, 0, 127, '', 0)"
	for _, c := range []struct {
		account, text string
		want          Kind
	}{
		{GatewayAccount, move.BypassWriteBlockSQL, Setup},
		{GatewayAccount, redo.SelectOldReceipts(10), Background},
		{GatewayAccount, redo.DeleteReceipts([][]string{{"1", "2"}}), Background},
		{flavor.KeyspacePeerAccount, nextValues, Background},
		{GatewayAccount, nextValues, Foreground},
		{GatewayAccount, redo.Probe(0), Probe},
	} {
		if got := new(classifier).kind(c.account, c.text); got != c.want {
			t.Errorf("%s of %s: got %v, want %v", c.text, c.account, got, c.want)
		}
	}
}

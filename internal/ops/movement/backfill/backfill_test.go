package backfill

import (
	"strings"
	"testing"
	"time"
)

func TestWorkflowID(t *testing.T) {
	if id := WorkflowID("shop", "shop", "by_email", time.Time{}); id != "shop.by_email" {
		t.Errorf("got %s", id)
	}
	if id := WorkflowID("shop", "shop", "by e-mail", time.Now()); !strings.HasPrefix(id, "shop.backfill-") {
		t.Errorf("a name with a space: got %s", id)
	}
	if id := WorkflowID("shop", "tenant", "by_email", time.Now()); !strings.HasPrefix(id, "shop.backfill-") {
		t.Errorf("another database: got %s", id)
	}
}

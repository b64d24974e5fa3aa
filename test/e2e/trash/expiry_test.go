package trash

import (
	"fmt"
	"io"
	"net/http"
	"regexp"
	"testing"

	"github.com/pelorusdb/pelorus/internal/security/certs"
)

// TestExpiry takes two minutes, because agents release no younger entry.
func TestExpiry(t *testing.T) {
	runScenarios(t, []string{"--shards", "-", "--replicas", "0"}, []scenario{{"expiry", (*fixture).expiry}})
}

func (fx *fixture) expiry() {
	fx.exec("CREATE TABLE stays ("+columns+")", "CREATE TABLE goes ("+columns+")")
	fx.fill("stays", 1)
	fx.fill("goes", 1000)
	stays := fx.remove("DROP TABLE stays")
	fx.run("keyspace set shop --trash-period 1s")
	fx.remove("DROP TABLE goes")

	fx.WaitFor("the agent to release one table", func() error {
		if n := fx.heldTables(); n != 1 {
			return fmt.Errorf("the server holds %d tables", n)
		}
		return nil
	})
	entries := fx.entries()
	if len(entries) != 1 || entries[0].GetId() != stays {
		fx.t.Fatalf("the trash has %v", entries)
	}
	metric := regexp.MustCompile(fmt.Sprintf(`(?m)^pelorus_tablet_trash_bytes\S* %d$`, entries[0].GetBytes()))
	url := fmt.Sprintf("http://127.0.0.1:%d/metrics", fx.processes("tablet")[0].Port)
	fx.WaitFor("the metric", func() error {
		req, err := http.NewRequestWithContext(fx.t.Context(), http.MethodGet, url, nil)
		fx.must(err)
		resp, err := fx.HTTP(certs.Tablet).Do(req)
		if err != nil {
			return err
		}
		defer resp.Body.Close()
		if page, err := io.ReadAll(resp.Body); !metric.Match(page) {
			return fmt.Errorf("no line matches %s: %v", metric, err)
		}
		return nil
	})
}

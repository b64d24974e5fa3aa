package gatewaybus

import (
	"cmp"
	"context"
	"encoding/json"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

const infoPrefix = topo.GatewayBusPrefix + "info/"

// Info is a gateway's registration. It serves operators only; no recovery depends on it. See
// controlv1.GatewayStatus for the fields.
type Info struct {
	Name    string `json:"name"`
	Release string `json:"release"`
	Cell    string `json:"cell"`
	Address string `json:"address"`
	HTTP    string `json:"http"`
	Problem string `json:"problem,omitempty"`
	// InsightKey is the random key that callers of the gateway's InsightService must present.
	InsightKey string    `json:"insight_key,omitempty"`
	Started    time.Time `json:"started,omitzero"`
	// Security is included because control nodes may have no route to gateways.
	Security transport.Report `json:"security"`
}

// List returns the registered gateways, sorted by name and then newest first. A gateway that died
// stays listed for up to ten seconds. A record that cannot be decoded has its key as the name.
func List(ctx context.Context, t *topo.Topo) ([]Info, error) {
	kvs, _, err := t.List(ctx, infoPrefix)
	list := make([]Info, len(kvs))
	for i, kv := range kvs {
		if json.Unmarshal(kv.Value, &list[i]) != nil {
			list[i] = Info{Name: strconv.QuoteToASCII(kv.Key)}
		}
	}
	slices.SortFunc(list, func(a, b Info) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), b.Started.Compare(a.Started))
	})
	return list, err
}

// publish writes the member's Info unless it equals last, and updates last.
func (m *Member) publish(ctx context.Context, last *Info) error {
	if m.Describe == nil {
		return nil
	}
	info := m.Describe()
	info.Name = m.Name
	if info == *last {
		return nil
	}
	value, err := json.Marshal(info)
	if err == nil {
		_, err = m.Topo.Txn(ctx, nil, []topo.Op{
			{Key: infoPrefix + strconv.Itoa(m.number), Value: value, Lease: m.lease},
		})
	}
	if err == nil {
		*last = info
	}
	return err
}

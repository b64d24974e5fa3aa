package bus

import (
	"cmp"
	"context"
	"encoding/json"
	"path"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/security/transport"
	"github.com/pelorusdb/pelorus/internal/topo"
)

// Gateway is a gateway's registration. No recovery depends on it. See controlv1.GatewayStatus for
// the fields.
type Gateway struct {
	// ID is random and identifies the process. Name is for operators, and need not be unique.
	ID      string `json:"id"`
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
	// OneNumber is true if the gateway is known to have had only its current number. Member sets
	// it.
	OneNumber bool `json:"one_number,omitempty"`

	number uint32
}

// Gateways returns the registered gateways, sorted by name and then newest first. A gateway that
// died stays listed for up to ten seconds.
func Gateways(ctx context.Context, t *topo.Topo) ([]Gateway, error) {
	kvs, _, err := t.List(ctx, gatewaysPrefix)
	list := make([]Gateway, len(kvs))
	for i, kv := range kvs {
		list[i] = decodeGateway(kv)
	}
	slices.SortFunc(list, func(a, b Gateway) int {
		return cmp.Or(strings.Compare(a.Name, b.Name), b.Started.Compare(a.Started))
	})
	return list, err
}

// decodeGateway names an unreadable registration after its key, and leaves the rest unknown.
func decodeGateway(kv topo.KV) Gateway {
	var g Gateway
	if json.Unmarshal(kv.Value, &g) != nil {
		return Gateway{Name: strconv.QuoteToASCII(kv.Key)}
	}
	g.number, _ = numberOf(kv.Key) // a broadcast skips a key without a number
	return g
}

// numberOf returns the gateway number at the end of the key of a registration or a reply.
func numberOf(key string) (uint32, bool) {
	n, err := strconv.ParseUint(path.Base(key), 10, 32)
	return uint32(n), err == nil
}

package secrets

import (
	"bytes"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"

	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
)

func newKeys(t *testing.T) *Keys {
	files, err := generate()
	if err != nil {
		t.Fatal(err)
	}
	return &Keys{Admin: new(corev1.Secret), files: files}
}

func filesAfter(t *testing.T, days int, k *Keys, role certs.Role, previous map[string][]byte) map[string][]byte {
	holder := certs.Request{Identity: certs.Identity{Role: role, Name: "a"}, Hosts: []string{"*.pods", "127.0.0.1"}}
	tablet := &specv1.Instance{Keyspace: new("shop"), Shard: new("-80")}
	files, err := k.filesFor(holder, tablet, previous, time.Now().AddDate(0, 0, days))
	if err != nil {
		t.Fatal(err)
	}
	return files
}

func TestEachRoleGetsOnlyItsSecrets(t *testing.T) {
	for role, want := range map[certs.Role]string{
		certs.Topo:    "ca.pem topo-key.pem topo.pem",
		certs.Gateway: "ca.pem credentials.yaml gateway-key.pem gateway.pem",
		certs.Tablet:  "backup.key ca.pem credentials.yaml tablet-key.pem tablet.pem",
		certs.Control: "backup.key ca.pem control-key.pem control.pem credentials.yaml token",
	} {
		keys := newKeys(t)
		files := filesAfter(t, 0, keys, role, nil)
		for _, name := range []string{"credentials.yaml", "backup.key"} {
			if role == certs.Tablet && bytes.Contains(files[name], keys.files[name]) {
				t.Errorf("a tablet gets the cluster's %s", name)
			}
		}
		if got := strings.Join(slices.Sorted(maps.Keys(files)), " "); got != want {
			t.Errorf("%s gets %s, want %s", role, got, want)
		}
		if role == certs.Gateway && bytes.Contains(files["credentials.yaml"], []byte("pelorus_dba")) {
			t.Error("a gateway gets the administrative account")
		}
	}
}

func TestRenewal(t *testing.T) {
	keys := newKeys(t)
	first := filesAfter(t, 0, keys, certs.Topo, nil)
	isKept := func(days int, k *Keys) bool {
		return maps.EqualFunc(first, filesAfter(t, days, k, certs.Topo, first), bytes.Equal)
	}
	if !isKept(240, keys) {
		t.Error("a certificate is renewed before its last third")
	}
	if isKept(245, keys) {
		t.Error("a certificate is kept in its last third")
	}
	keys.files[caKeyFile] = newKeys(t).files[caKeyFile]
	if isKept(0, keys) {
		t.Error("a certificate of the previous CA is kept")
	}
}

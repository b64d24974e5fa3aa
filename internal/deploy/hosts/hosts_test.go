package hosts

import (
	"bytes"
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"os"
	"slices"
	"testing"
	"time"

	"filippo.io/age"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/durationpb"

	"github.com/pelorusdb/pelorus/internal/api/hostv1"
	"github.com/pelorusdb/pelorus/internal/api/specv1"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/internal/topo"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
	"github.com/pelorusdb/pelorus/internal/topo/etcd"
	"github.com/pelorusdb/pelorus/internal/topo/mem"
)

func must(t testing.TB, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// newHost returns dbN and its key for the registry.
func newHost(t testing.TB, n int, roles ...string) (*hostv1.Host, *age.X25519Identity) {
	identity, err := GenerateKey()
	must(t, err)
	h := &hostv1.Host{
		Name: new(fmt.Sprint("db", n)), Address: new(fmt.Sprint("10.0.0.", n)), Roles: roles,
		Recipient: new(identity.Recipient().String()), Keys: map[string][]byte{},
	}
	for _, role := range KeyRoles(h) {
		key, _, err := certs.NewKey()
		must(t, err)
		h.Keys[string(role)], err = x509.MarshalPKIXPublicKey(key.Public())
		must(t, err)
	}
	return h, identity
}

func newRegistry(t testing.TB) (*hostv1.Registry, *age.X25519Identity) {
	first, key := newHost(t, 1, Roles()...)
	r, err := NewRegistry(first, []byte(key.String())) // any age identity will do as the backup key
	must(t, err)
	return r, key
}

func join(t testing.TB, r *hostv1.Registry, n int, roles ...string) (*hostv1.Host, *age.X25519Identity) {
	h, key := newHost(t, n, roles...)
	must(t, add(r, h))
	return Find(r, h.GetName()), key
}

func TestJoinToken(t *testing.T) {
	r, _ := newRegistry(t)
	other, _ := newRegistry(t)
	now := time.Now()
	token, err := addToken(r, &hostv1.CreateJoinTokenRequest{
		ValidFor: durationpb.New(time.Hour), Roles: []string{"gateway"}, PublicNames: []string{"sql.example.com"},
	}, now)
	must(t, err)
	must(t, CheckPin(token, r.GetTrustedCas()))
	const from = "10.0.0.2:4711"
	check := func(token string, h *hostv1.Host, from string, now time.Time) error {
		_, err := checkToken(r, token, h, from, now)
		return err
	}
	h, _ := newHost(t, 2, "gateway")
	h.PublicNames = []string{"sql.example.com"}
	second, _ := newHost(t, 2, "gateway")
	greedy, _ := newHost(t, 2, Roles()...)
	impostor, _ := newHost(t, 2, "gateway")
	impostor.PublicNames = []string{"api.example.com"}
	must(t, check(token, second, from, now))
	refusals := map[string]error{
		"an added CA":         CheckPin(token, slices.Concat(r.GetTrustedCas(), other.GetTrustedCas())),
		"another token":       check(token+"x", h, from, now),
		"more roles":          check(token, greedy, from, now),
		"an expired token":    check(token, h, from, now.Add(61*time.Minute)),
		"another public name": check(token, impostor, from, now),
		"another address":     check(token, h, "10.0.0.9:4711", now),
	}
	revoked := proto.CloneOf(r)
	revokeTokens(revoked)
	_, refusals["a revoked token"] = checkToken(revoked, token, h, from, now)
	stored, err := checkToken(r, token, h, from, now)
	must(t, err)
	must(t, add(r, h))
	useToken(stored, h)
	must(t, check(token, h, from, now))
	refusals["a second host"] = check(token, second, from, now)
	remove(r, Find(r, h.GetName()))
	refusals["a token from before a removal"] = check(token, h, from, now)
	refusals["the keys of a removed host"] = add(r, h)
	for name, err := range refusals {
		if err == nil {
			t.Errorf("%s was accepted", name)
		}
	}
}

func TestHostCannotClaimAnothersIdentity(t *testing.T) {
	r, _ := newRegistry(t)
	first := r.GetHosts()[0]
	for name, forge := range map[string]func(*hostv1.Host){
		"name":        func(h *hostv1.Host) { h.Name = first.Name },
		"address":     func(h *hostv1.Host) { h.Address = first.Address },
		"spelling":    func(h *hostv1.Host) { h.Address = new("::ffff:10.0.0.1") },
		"key":         func(h *hostv1.Host) { h.Keys["gateway"] = first.Keys["control"] },
		"role":        func(h *hostv1.Host) { h.Roles = []string{"admin"} },
		"public name": func(h *hostv1.Host) { h.PublicNames = []string{"DB1"} },
		"public IP":   func(h *hostv1.Host) { h.PublicNames = []string{"::ffff:10.0.0.1"} },
		"member name": func(h *hostv1.Host) { h.PublicNames = []string{certs.PeerName} },
	} {
		h, _ := newHost(t, 2, Roles()...)
		forge(h)
		if add(proto.CloneOf(r), h) == nil {
			t.Errorf("a forged %s was accepted", name)
		}
	}
	must(t, add(r, proto.CloneOf(first)))
	if len(r.GetHosts()) != 1 {
		t.Error("a repeated join has added a host")
	}

	h, _ := join(t, r, 2, "gateway")
	tablet := specv1.Role_ROLE_TABLET
	must(t, checkReport(h, &specv1.Report{Provider: h.Name, Roles: []specv1.Role{specv1.Role_ROLE_GATEWAY}}))
	for _, report := range []*specv1.Report{
		{Provider: first.Name},
		{Provider: h.Name, Roles: []specv1.Role{tablet}},
		{Provider: h.Name, Instances: []*specv1.InstanceReport{{Instance: &specv1.Instance{Role: &tablet}}}},
	} {
		if checkReport(h, report) == nil {
			t.Errorf("a host for gateways may report %v", report)
		}
	}
}

func TestHostsGetOnlyWhatTheyNeed(t *testing.T) {
	r, _ := newRegistry(t)
	join(t, r, 2, "gateway")
	join(t, r, 3, "tablet")
	join(t, r, 4, "control") // it has no seat
	Find(r, "db3").Shards = []string{"shop/-80"}
	passwords, err := credentials.Parse(r.GetCredentials())
	must(t, err)
	secrets := map[string]string{
		"app": passwords.App.Password, "dba": passwords.DBA.Password, "backup": string(r.GetBackupKey()),
		"ca": "PRIVATE KEY", "access": "tokens:",
		"low": passwords.DBA.OnShard("shop/-80").Secret(), "high": passwords.DBA.OnShard("shop/80-").Secret(),
	}
	for name, want := range map[string]string{
		"db1": "[admin control gateway host tablet topo] [access app backup dba]",
		"db2": "[gateway host] [app]",
		"db3": "[host tablet] [low]",
		"db4": "[host] []",
	} {
		c, err := Configure(r, Find(r, name), nil, time.Now())
		must(t, err)
		sent, err := proto.Marshal(c)
		must(t, err)
		known := slices.DeleteFunc(slices.Sorted(maps.Keys(secrets)), func(secret string) bool {
			return !bytes.Contains(sent, []byte(secrets[secret]))
		})
		if got := fmt.Sprint(slices.Sorted(maps.Keys(c.GetCertificates())), known); got != want {
			t.Errorf("%s gets %s, want %s", name, got, want)
		}
	}
}

func TestRenewal(t *testing.T) {
	r, _ := newRegistry(t)
	current, _, err := renew(r, r.Hosts[0], nil, time.Now())
	must(t, err)
	wantRenewal := func(days int, want bool) {
		t.Helper()
		if _, got, err := renew(r, r.Hosts[0], current, time.Now().AddDate(0, 0, days)); err != nil || got != want {
			t.Errorf("renewed after %d days: %v, %v; want %v", days, got, err, want)
		}
	}
	wantRenewal(180, false)
	wantRenewal(185, true)
	if rotateCA(r, "switch") == nil {
		t.Error("the CA was switched before hosts could trust it")
	}
	for _, step := range []string{"add", "add", "switch", "switch", "retire", "retire"} {
		must(t, rotateCA(r, step))
		wantRenewal(0, step != "add")
	}
}

// TestRemovalDuringRotation removes a host after each number of steps of a rotation.
func TestRemovalDuringRotation(t *testing.T) {
	for steps := range 5 {
		r, _ := newRegistry(t)
		h, _ := join(t, r, 2, "tablet")
		requestRotation(r)
		for range steps {
			must(t, advanceRotation(r))
		}
		known, err := credentials.Parse(r.GetCredentials())
		must(t, err)
		remove(r, h)
		lagging, err := laggingTablets(r, []Tablet{
			{Alias: "current", Address: "10.0.0.1", Credentials: known.Fingerprint()},
			{Alias: "unknown", Address: "10.0.0.1"}, {Alias: "removed", Address: "10.0.0.2"},
		})
		if err != nil || !slices.Equal(lagging, []string{"unknown"}) {
			t.Errorf("the rotation waits for %v, %v", lagging, err)
		}
		for len(r.GetEvicted()) > 0 {
			must(t, advanceRotation(r))
		}
		for _, password := range known.DBA.Accepted() {
			if bytes.Contains(r.GetCredentials(), []byte(password)) {
				t.Errorf("a host that was removed after %d steps still has a password", steps)
			}
		}
	}
}

func TestStoreUndoesLossAndRollback(t *testing.T) {
	r, key := newRegistry(t)
	second, secondKey := join(t, r, 2, Roles()...)
	second.Seat = hostv1.Seat_SEAT_VOTER.Enum()
	snapshot, err := Seal(r)
	must(t, err)
	dir, backend := t.TempDir(), mem.New()
	defer backend.Close()
	must(t, os.WriteFile(dir+"/copy", snapshot, 0o600))
	must(t, os.WriteFile(dir+"/key", []byte(key.String()), 0o600))
	restart := func() *Store {
		s, err := OpenStore(backend, dir+"/copy", dir+"/key", slog.New(slog.DiscardHandler))
		must(t, err)
		return s
	}
	_, err = restart().update(t.Context(), func(r *hostv1.Registry) error {
		remove(r, Find(r, "db2"))
		return nil
	})
	must(t, err)
	for _, accident := range []topo.Op{{Key: registryKey, Value: snapshot}, {Key: registryKey, Delete: true}} {
		_, err := backend.Txn(t.Context(), nil, []topo.Op{accident})
		must(t, err)
		loaded, _, err := restart().load(t.Context())
		must(t, err)
		stored, err := backend.Get(t.Context(), registryKey)
		must(t, err)
		if _, err := Unseal(stored.Value, secondKey); err == nil || Find(loaded, "db2") != nil {
			t.Error("the removed host is back, or can read the registry")
		}
	}
}

// fakeEtcd is a Membership in which the learner at the URL down never catches up.
type fakeEtcd struct {
	members []etcd.Member
	down    string
}

func (e *fakeEtcd) Members(context.Context) ([]etcd.Member, error) {
	return slices.Clone(e.members), nil
}

func (e *fakeEtcd) AddLearner(_ context.Context, url string) error {
	e.members = append(e.members, etcd.Member{PeerURL: url, IsLearner: true})
	return errors.New("the response was lost")
}

func (e *fakeEtcd) Promote(_ context.Context, m etcd.Member) error {
	e.members[slices.Index(e.members, m)].IsLearner = m.PeerURL == e.down
	return errors.New("the response was lost")
}

func (e *fakeEtcd) RemoveMember(_ context.Context, m etcd.Member) error {
	e.members = slices.DeleteFunc(e.members, func(other etcd.Member) bool { return other == m })
	return nil
}

func TestSeats(t *testing.T) {
	r, _ := newRegistry(t)
	cluster := &fakeEtcd{members: []etcd.Member{{PeerURL: peerURL(r.Hosts[0])}}}
	// want has a letter for each host: voter, learner, control node only, or none.
	settle := func(want string, behind ...string) {
		t.Helper()
		for i := 0; i < 20 && canAdvanceSeats(r); i++ {
			_ = advanceSeats(t.Context(), r, behind, cluster) // fakeEtcd loses its responses
		}
		got := ""
		for _, h := range r.GetHosts() {
			got += string("-clv"[h.GetSeat()])
		}
		if got != want || len(cluster.members) != len(seated(r, hostv1.Seat_SEAT_LEARNER)) {
			t.Fatalf("the seats are %s, want %s; etcd has %v", got, want, cluster.members)
		}
	}
	second, _ := join(t, r, 2, "control")
	join(t, r, 3, "tablet")
	settle("vc-")
	if removeMember(t.Context(), r.Hosts[0], cluster) == nil {
		t.Fatal("the only member was removed")
	}
	join(t, r, 4, "control")
	settle("vc--", "db4")
	settle("vc-c", "db2")
	cluster.down = peerURL(second)
	join(t, r, 5, "control")
	settle("vl-c-")
	remove(r, second) // as if its learner had been added after removeMember
	settle("v-vv")

	if Recover(r, "db4", []string{"db1"}, time.Now()) == nil {
		t.Error("a recovery has left a member of the old etcd")
	}
}

func FuzzJoin(f *testing.F) {
	base, _ := newRegistry(f)
	h, _ := newHost(f, 2, Roles()...)
	h.Seat = hostv1.Seat_SEAT_VOTER.Enum()
	seed, err := proto.Marshal(&hostv1.JoinHostRequest{Token: new("plrjoin_A.B"), Host: h})
	must(f, err)
	f.Add(seed)
	f.Fuzz(func(t *testing.T, data []byte) {
		req, r := new(hostv1.JoinHostRequest), proto.CloneOf(base)
		if proto.Unmarshal(data, req) != nil {
			return
		}
		if CheckPin(req.GetToken(), r.GetTrustedCas()) == nil {
			t.Error("an invented token names the CA")
		}
		if add(r, req.GetHost()) != nil {
			return
		}
		added := r.Hosts[1]
		if HasSeat(added) {
			t.Error("a host has given itself a seat")
		}
		_, err := Configure(r, added, nil, time.Now())
		must(t, err)
	})
}

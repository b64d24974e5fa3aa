package controller

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"
	"time"

	"connectrpc.com/connect"
	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"

	"github.com/pelorusdb/pelorus/internal/api/controlv1"
	"github.com/pelorusdb/pelorus/internal/api/controlv1/controlv1connect"
	"github.com/pelorusdb/pelorus/internal/deploy/provider"
	"github.com/pelorusdb/pelorus/internal/security/certs"
	"github.com/pelorusdb/pelorus/operator/api/v1alpha1"
	"github.com/pelorusdb/pelorus/operator/internal/manifest"
)

// submitTimeout limits the calls to the control nodes in one pass.
const submitTimeout = 30 * time.Second

// session is the connection to a cluster's control nodes, and the provider's loop that uses it.
type session struct {
	specs controlv1connect.SpecServiceClient
	users controlv1connect.UserServiceClient
	// secretVersion is that of the Secret with the token and the CA.
	secretVersion string
	close         func()
}

// openSession returns the cluster's session. It starts one if there is none for this token and CA.
func (p *pass) openSession(ctx context.Context, admin *corev1.Secret) *session {
	p.mu.Lock()
	existing := p.sessions[p.provider.Resource]
	p.mu.Unlock()
	if existing != nil && existing.secretVersion == admin.ResourceVersion {
		return existing
	}
	p.closeSession(p.provider.Resource)

	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(admin.Data[manifest.CAFile]) // without a valid CA, every call says so
	// With HTTP/1, a call that times out closes its connection, so the next one can reach another
	// pod.
	httpClient := &http.Client{Transport: &http.Transport{
		TLSClientConfig: &tls.Config{RootCAs: roots}, IdleConnTimeout: time.Minute,
	}}
	token := strings.TrimSpace(string(admin.Data[manifest.TokenFile]))
	authorize := connect.WithInterceptors(connect.UnaryInterceptorFunc(func(next connect.UnaryFunc) connect.UnaryFunc {
		return func(ctx context.Context, request connect.AnyRequest) (connect.AnyResponse, error) {
			request.Header().Set("Authorization", "Bearer "+token)
			return next(ctx, request)
		}
	}))
	url := fmt.Sprintf("https://%s:%d", p.cluster.ServiceHost("control"), manifest.ControlPort)
	ctx, cancel := context.WithCancel(ctx)
	done := make(chan struct{})
	s := &session{
		specs:         controlv1connect.NewSpecServiceClient(httpClient, url, authorize),
		users:         controlv1connect.NewUserServiceClient(httpClient, url, authorize),
		secretVersion: admin.ResourceVersion,
		close: func() {
			cancel()
			<-done
			httpClient.CloseIdleConnections()
		},
	}
	go func() {
		defer close(done)
		provider.Run(ctx, p.provider, s.specs, p.Log.With("cluster", p.provider.Resource.Name))
	}()
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.sessions == nil {
		p.sessions = map[client.ObjectKey]*session{}
	}
	p.sessions[p.provider.Resource] = s
	return s
}

func (c *Controller) closeSession(cluster client.ObjectKey) {
	c.mu.Lock()
	s := c.sessions[cluster]
	delete(c.sessions, cluster)
	c.mu.Unlock()
	if s != nil {
		s.close()
	}
}

// submit hands the spec, the annotations' requests and the SQL administrator to the control nodes.
// It sets the observation's rejection or progress, unless they do not answer.
func (p *pass) submit(ctx context.Context, control *session, admin *corev1.Secret) error {
	if p.seen.readyPods[certs.Control] == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, submitTimeout)
	defer cancel()
	stored, err := control.specs.GetSpec(ctx, connect.NewRequest(&controlv1.GetSpecRequest{}))
	if err != nil {
		return fmt.Errorf("get the spec from the control nodes: %w", err)
	}

	requests := p.cluster.Annotations
	apply := &controlv1.ApplySpecRequest{
		Document:        new(p.cluster.ClusterFile().Document()),
		CorrectDrift:    new(requests[v1alpha1.CorrectDrift] == "true"),
		DeleteKeyspaces: strings.Fields(strings.ReplaceAll(requests[v1alpha1.DeleteKeyspaces], ",", " ")),
	}
	hasRequest := apply.GetCorrectDrift() || len(apply.DeleteKeyspaces) > 0
	if hasRequest || apply.GetDocument() != stored.Msg.GetDocument() {
		applied, err := control.specs.ApplySpec(ctx, connect.NewRequest(apply))
		if err != nil && !isRefusal(err) {
			return fmt.Errorf("apply the spec: %w", err)
		}
		p.seen.rejection = err
		err = p.removeAnnotations(ctx, v1alpha1.CorrectDrift, v1alpha1.DeleteKeyspaces)
		if err != nil || p.seen.rejection != nil {
			return err
		}
		stored.Msg.Generation = applied.Msg.Generation
	}
	p.seen.progress = stored.Msg

	if keyspace, isRequested := requests[v1alpha1.ApproveCutover]; isRequested {
		approval := &controlv1.ApproveCutoverRequest{Keyspace: &keyspace}
		if _, err := control.specs.ApproveCutover(ctx, connect.NewRequest(approval)); isRefusal(err) {
			p.event(ctx, corev1.EventTypeWarning, "ApprovalRefused", err.Error())
		} else if err != nil {
			return fmt.Errorf("approve the cutover of %s: %w", keyspace, err)
		}
		if err := p.removeAnnotations(ctx, v1alpha1.ApproveCutover); err != nil {
			return err
		}
	}

	if p.cluster.Status.AdminSecretVersion != admin.ResourceVersion {
		_, err := control.users.SetUser(ctx, connect.NewRequest(&controlv1.SetUserRequest{
			Name:     new(string(admin.Data[corev1.BasicAuthUsernameKey])),
			Password: new(string(admin.Data[corev1.BasicAuthPasswordKey])),
			Admin:    new(true),
		}))
		if err != nil {
			return fmt.Errorf("set the SQL user of Secret %s: %w", admin.Name, err)
		}
		p.cluster.Status.AdminSecretVersion = admin.ResourceVersion
	}
	return nil
}

// isRefusal reports whether a control node has considered a request and declined it.
func isRefusal(err error) bool {
	code := connect.CodeOf(err)
	return code == connect.CodeInvalidArgument || code == connect.CodeFailedPrecondition || code == connect.CodeNotFound
}

// removeAnnotations patches a copy, so that the pass keeps the spec with which it began.
func (p *pass) removeAnnotations(ctx context.Context, names ...string) error {
	edited := p.cluster.DeepCopy()
	// The patch must name each annotation. For an empty map it would remove all, also newer ones.
	var removals []string
	for _, name := range names {
		if _, exists := edited.Annotations[name]; exists {
			removals = append(removals, fmt.Sprintf("%q: null", name))
		}
	}
	if len(removals) == 0 {
		return nil
	}
	patch := `{"metadata": {"annotations": {` + strings.Join(removals, ", ") + `}}}`
	return p.Live.Patch(ctx, edited, client.RawPatch(client.Merge.Type(), []byte(patch)))
}

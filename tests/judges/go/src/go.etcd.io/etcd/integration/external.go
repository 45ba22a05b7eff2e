// Package integration stands in for etcd's own package of this name: the same cluster for tests, but its members are
// processes that $CLUSTER_MEMBER starts, so that the tests of clientv3/integration judge whatever serves etcd's API.
//
// The program is started with the options of etcd.  What only a server inside the test's own process can do (to part
// members, to read metrics in memory) skips the test.
package integration

import (
	"context"
	"fmt"
	"io/ioutil"
	"math/rand"
	"net"
	"os"
	"os/exec"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/clientv3"
	pb "go.etcd.io/etcd/etcdserver/etcdserverpb"
	"go.etcd.io/etcd/pkg/transport"
	"go.etcd.io/etcd/pkg/types"
	"google.golang.org/grpc"
)

const (
	// RequestWaitTimeout is how long a request may take, or the loss of a leader to be seen.  It must exceed 10 s:
	// gRPC raises a shorter keepalive time to that, while tests wait for their own keepalive time plus this one.
	RequestWaitTimeout = 12 * time.Second
	// ThroughProxy is false: there is no grpc-proxy between.
	ThroughProxy   = false
	tickDuration   = 10 * time.Millisecond
	requestTimeout = 20 * time.Second
	launchTimeout  = 30 * time.Second
)

// ClusterConfig has the fields of etcd's own; those that have no option are ignored.
type ClusterConfig struct {
	Size                        int
	PeerTLS                     *transport.TLSInfo
	ClientTLS                   *transport.TLSInfo
	DiscoveryURL                string
	AuthToken                   string
	AuthTokenTTL                uint
	UseGRPC                     bool
	QuotaBackendBytes           int64
	MaxTxnOps                   uint
	MaxRequestBytes             uint
	SnapshotCount               uint64
	SnapshotCatchUpEntries      uint64
	GRPCKeepAliveMinTime        time.Duration
	GRPCKeepAliveInterval       time.Duration
	GRPCKeepAliveTimeout        time.Duration
	SkipCreatingClient          bool
	ClientMaxCallSendMsgSize    int
	ClientMaxCallRecvMsgSize    int
	UseIP                       bool
	EnableLeaseCheckpoint       bool
	LeaseCheckpointInterval     time.Duration
	LeaseCheckpointPersist      bool
	WatchProgressNotifyInterval time.Duration
	CorruptCheckTime            time.Duration
}

func (c *ClusterConfig) options() []string {
	var o []string
	add := func(name string, value interface{}) { o = append(o, fmt.Sprintf("--%s=%v", name, value)) }
	if c.QuotaBackendBytes != 0 {
		add("quota-backend-bytes", c.QuotaBackendBytes)
	}
	if c.MaxTxnOps != 0 {
		add("max-txn-ops", c.MaxTxnOps)
	}
	if c.MaxRequestBytes != 0 {
		add("max-request-bytes", c.MaxRequestBytes)
	}
	if c.SnapshotCount != 0 {
		add("snapshot-count", c.SnapshotCount)
	}
	if c.GRPCKeepAliveMinTime != 0 {
		add("grpc-keepalive-min-time", c.GRPCKeepAliveMinTime)
	}
	if c.GRPCKeepAliveInterval != 0 {
		add("grpc-keepalive-interval", c.GRPCKeepAliveInterval)
		add("grpc-keepalive-timeout", c.GRPCKeepAliveTimeout)
	}
	if c.WatchProgressNotifyInterval != 0 {
		add("experimental-watch-progress-notify-interval", c.WatchProgressNotifyInterval)
	}
	if c.ClientTLS != nil {
		add("cert-file", c.ClientTLS.CertFile)
		add("key-file", c.ClientTLS.KeyFile)
		add("trusted-ca-file", c.ClientTLS.TrustedCAFile)
		if c.ClientTLS.ClientCertAuth {
			add("client-cert-auth", true)
		}
	}
	return o
}

// serverConfig has what tests ask of a member's configuration.
type serverConfig struct {
	Name          string
	PeerURLs      types.URLs
	DataDir       string
	ElectionTicks int
}

// ReqTimeout is how long the server lets a request take.
func (serverConfig) ReqTimeout() time.Duration { return 7 * time.Second }

type member struct {
	ServerConfig  serverConfig
	Name          string
	PeerURLs      types.URLs
	DataDir       string
	ElectionTicks int
	ClientTLSInfo *transport.TLSInfo
	DialOptions   []grpc.DialOption
	cfg           *ClusterConfig
	client, peer  string // addresses
	initial       string
	state         string
	bridge        *bridge
	proc          *exec.Cmd
	gone          chan struct{}
	isLearner     bool
}

// freePort reserves an address until the process ends, by a socket that is bound but does not listen: the system
// assigns the port to nobody else, and a member, which also sets SO_REUSEADDR, can listen there.
func freePort(t testing.TB) string {
	check := func(err error) {
		if err != nil {
			t.Fatal(err)
		}
	}
	socket, err := syscall.Socket(syscall.AF_INET, syscall.SOCK_STREAM|syscall.SOCK_CLOEXEC, 0)
	check(err)
	check(syscall.SetsockoptInt(socket, syscall.SOL_SOCKET, syscall.SO_REUSEADDR, 1))
	check(syscall.Bind(socket, &syscall.SockaddrInet4{Addr: [4]byte{127, 0, 0, 1}}))
	address, err := syscall.Getsockname(socket)
	check(err)
	return net.JoinHostPort("127.0.0.1", strconv.Itoa(address.(*syscall.SockaddrInet4).Port))
}

func newMember(t testing.TB, cfg *ClusterConfig, i int) *member {
	dir, err := ioutil.TempDir("", "external")
	if err != nil {
		t.Fatal(err)
	}
	m := &member{Name: "m" + strconv.Itoa(i), cfg: cfg, client: freePort(t), peer: freePort(t), DataDir: dir, ClientTLSInfo: cfg.ClientTLS, state: "new", ElectionTicks: 100}
	m.PeerURLs = types.MustNewURLs([]string{"http://" + m.peer})
	m.ServerConfig = serverConfig{m.Name, m.PeerURLs, dir, 100}
	if m.bridge, err = newBridge(m.client); err != nil {
		t.Fatal(err)
	}
	return m
}

// Launch starts the process.
func (m *member) Launch() error {
	scheme := "http"
	if m.ClientTLSInfo != nil {
		scheme = "https"
	}
	client, peer := scheme+"://"+m.client, m.PeerURLs[0].String()
	args := append([]string{
		"--name=" + m.Name,
		"--data-dir=" + m.DataDir + "/etcd",
		"--listen-client-urls=" + client,
		"--advertise-client-urls=" + client,
		"--listen-peer-urls=" + peer,
		"--initial-advertise-peer-urls=" + peer,
		"--initial-cluster=" + m.initial,
		"--initial-cluster-state=" + m.state,
		"--strict-reconfig-check=false",
		"--log-level=error",
	}, m.cfg.options()...)
	m.proc = exec.Command(os.Getenv("CLUSTER_MEMBER"), args...)
	m.proc.Dir, _ = os.Getwd()
	m.proc.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL} // none outlives the test
	if f, err := os.OpenFile(m.DataDir+"/log", os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0644); err == nil {
		m.proc.Stdout, m.proc.Stderr = f, f
		defer f.Close()
	}
	if err := m.proc.Start(); err != nil {
		return err
	}
	gone := make(chan struct{})
	m.gone = gone
	go func(p *exec.Cmd) { p.Wait(); close(gone) }(m.proc)
	return nil
}

func (m *member) GRPCAddr() string    { return m.bridge.addr }
func (m *member) DropConnections()    { m.bridge.Reset() }
func (m *member) PauseConnections()   { m.bridge.Pause() }
func (m *member) UnpauseConnections() { m.bridge.Unpause() }
func (m *member) Blackhole()          { m.bridge.Blackhole() }
func (m *member) Unblackhole()        { m.bridge.Unblackhole() }

func (m *member) dial(timeout time.Duration) (*clientv3.Client, error) {
	cfg := clientv3.Config{Endpoints: []string{m.client}, DialTimeout: timeout, DialOptions: []grpc.DialOption{grpc.WithBlock()}}
	if m.ClientTLSInfo != nil {
		tls, err := m.ClientTLSInfo.ClientConfig()
		if err != nil {
			return nil, err
		}
		cfg.TLS = tls
	}
	return clientv3.New(cfg)
}

func (m *member) status() (*clientv3.StatusResponse, error) {
	c, err := m.dial(2 * time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	return c.Status(ctx, m.client)
}

// ID is the member's, once it serves.
func (m *member) ID() types.ID {
	if s, err := m.status(); err == nil {
		return types.ID(s.Header.MemberId)
	}
	return 0
}

// WaitStarted waits until it serves.
func (m *member) WaitStarted(t testing.TB) {
	m.wait(t, func(s *clientv3.StatusResponse) bool { return true })
}

// WaitOK waits until it serves and knows a leader.
func (m *member) WaitOK(t testing.TB) {
	m.wait(t, func(s *clientv3.StatusResponse) bool { return s.Leader != 0 })
}

func (m *member) wait(t testing.TB, ok func(*clientv3.StatusResponse) bool) {
	end := time.Now().Add(launchTimeout)
	var err error
	for time.Now().Before(end) {
		var s *clientv3.StatusResponse
		if s, err = m.status(); err == nil && ok(s) {
			return
		}
		time.Sleep(50 * time.Millisecond)
	}
	t.Fatalf("%s does not serve: %v", m.Name, err)
}

func (m *member) end(sig os.Signal) {
	if m.proc == nil {
		return
	}
	m.proc.Process.Signal(sig)
	select {
	case <-m.gone:
	case <-time.After(15 * time.Second):
		m.proc.Process.Kill()
		<-m.gone
	}
	m.proc = nil
}

// Stop stops it in peace; Restart starts it again.
func (m *member) Stop(t testing.TB)           { m.end(syscall.SIGTERM); m.bridge.Reset() }
func (m *member) Close()                      { m.end(syscall.SIGKILL) }
func (m *member) StopNotify() <-chan struct{} { return m.gone }

func (m *member) Restart(t testing.TB) error {
	if err := m.Launch(); err != nil {
		return err
	}
	m.WaitStarted(t)
	return nil
}

// Terminate stops it and removes its data.
func (m *member) Terminate(t testing.TB) {
	m.end(syscall.SIGKILL)
	m.bridge.Close()
	os.RemoveAll(m.DataDir)
}

// ReadyNotify is closed once the member serves.
func (m *member) ReadyNotify() <-chan struct{} {
	c := make(chan struct{})
	go func() {
		for end := time.Now().Add(launchTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
			if s, err := m.status(); err == nil && s.Leader != 0 {
				break
			}
		}
		close(c)
	}()
	return c
}

func (m *member) Metric(name string) (string, error) { return "", fmt.Errorf("no metric of a process") }
func (m *member) InjectPartition(t testing.TB, others ...*member) {
	t.Skip("members of other processes cannot be parted here")
}
func (m *member) RecoverPartition(t testing.TB, others ...*member) {}

type cluster struct {
	cfg     *ClusterConfig
	Members []*member
}

// ClusterV3 is a cluster and its clients.
type ClusterV3 struct {
	*cluster
	mu      sync.Mutex
	clients []*clientv3.Client
}

// NewClusterV3 starts one.
func NewClusterV3(t testing.TB, cfg *ClusterConfig) *ClusterV3 {
	c := &ClusterV3{cluster: &cluster{cfg: cfg}}
	initial := ""
	for i := 0; i < cfg.Size; i++ {
		m := newMember(t, cfg, i)
		c.Members = append(c.Members, m)
		initial += "," + m.Name + "=" + m.PeerURLs[0].String()
	}
	for _, m := range c.Members {
		m.initial = initial[1:]
		if err := m.Launch(); err != nil {
			t.Fatal(err)
		}
	}
	for _, m := range c.Members {
		m.WaitOK(t)
	}
	if !cfg.SkipCreatingClient {
		for _, m := range c.Members {
			client, err := NewClientV3(m)
			if err != nil {
				t.Fatalf("cannot create client: %v", err)
			}
			c.clients = append(c.clients, client)
		}
	}
	return c
}

// NewClientV3 makes a client of one member.
func NewClientV3(m *member) (*clientv3.Client, error) {
	cfg := clientv3.Config{Endpoints: []string{m.GRPCAddr()}, DialTimeout: 5 * time.Second, DialOptions: append([]grpc.DialOption{grpc.WithBlock()}, m.DialOptions...),
		MaxCallSendMsgSize: m.cfg.ClientMaxCallSendMsgSize, MaxCallRecvMsgSize: m.cfg.ClientMaxCallRecvMsgSize}
	if m.ClientTLSInfo != nil {
		tls, err := m.ClientTLSInfo.ClientConfig()
		if err != nil {
			return nil, err
		}
		cfg.TLS = tls
	}
	return clientv3.New(cfg)
}

func (c *ClusterV3) Client(i int) *clientv3.Client { return c.clients[i] }
func (c *ClusterV3) RandClient() *clientv3.Client  { return c.clients[rand.Intn(len(c.clients))] }
func (c *ClusterV3) TakeClient(i int) {
	c.mu.Lock()
	c.clients[i] = nil
	c.mu.Unlock()
}

// Terminate ends all of it.
func (c *ClusterV3) Terminate(t testing.TB) {
	c.mu.Lock()
	for _, client := range c.clients {
		if client != nil {
			if err := client.Close(); err != nil {
				t.Error(err)
			}
		}
	}
	c.mu.Unlock()
	for _, m := range c.Members {
		m.Terminate(t)
	}
}

// WaitLeader is the index of the member that all agree leads.
func (c *cluster) WaitLeader(t testing.TB) int { return c.waitLeader(t, c.Members) }
func (c *cluster) waitLeader(t testing.TB, members []*member) int {
	for end := time.Now().Add(launchTimeout); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		lead, ids := uint64(0), map[uint64]int{}
		agreed := true
		for i, m := range members {
			if m.proc == nil {
				continue // it was stopped
			}
			s, err := m.status()
			if err != nil || s.Leader == 0 || (lead != 0 && s.Leader != lead) {
				agreed = false
				break
			}
			lead, ids[s.Header.MemberId] = s.Leader, i
		}
		if i, ok := ids[lead]; agreed && ok {
			return i
		}
	}
	t.Fatal("no leader")
	return -1
}

// WaitClientV3 waits until a client is served.
func WaitClientV3(t testing.TB, kv clientv3.KV) {
	var err error
	for end := time.Now().Add(requestTimeout); time.Now().Before(end); time.Sleep(tickDuration) {
		ctx, cancel := context.WithTimeout(context.Background(), requestTimeout)
		_, err = kv.Get(ctx, "/")
		cancel()
		if err == nil {
			return
		}
	}
	t.Fatalf("timed out waiting for client: %v", err)
}

// GetLearnerMembers lists the learners.
func (c *ClusterV3) GetLearnerMembers() ([]*pb.Member, error) {
	resp, err := c.Client(0).MemberList(context.Background())
	if err != nil {
		return nil, err
	}
	var found []*pb.Member
	for _, m := range resp.Members {
		if m.IsLearner {
			found = append(found, m)
		}
	}
	return found, nil
}

func (c *ClusterV3) join(m *member) {
	m.state, m.initial = "existing", ""
	for _, other := range c.Members {
		m.initial += other.Name + "=" + other.PeerURLs[0].String() + ","
	}
	m.initial += m.Name + "=" + m.PeerURLs[0].String()
}

// AddAndLaunchLearnerMember adds a learner and starts it.
func (c *ClusterV3) AddAndLaunchLearnerMember(t testing.TB) {
	m := newMember(t, c.cfg, len(c.Members))
	m.isLearner = true
	if _, err := c.Client(0).MemberAddAsLearner(context.Background(), m.PeerURLs.StringSlice()); err != nil {
		t.Fatalf("failed to add learner member %v", err)
	}
	c.join(m)
	if err := m.Launch(); err != nil {
		t.Fatal(err)
	}
	c.Members = append(c.Members, m)
	m.WaitStarted(t)
}

// MustNewMember makes a member that was added; it is not started.
func (c *ClusterV3) MustNewMember(t testing.TB, resp *clientv3.MemberAddResponse) *member {
	m := newMember(t, c.cfg, len(c.Members))
	m.isLearner = resp.Member.IsLearner
	m.PeerURLs = types.MustNewURLs(resp.Member.PeerURLs)
	c.join(m)
	return m
}

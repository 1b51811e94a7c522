// Deploy an image, wait for the service to become healthy, and roll back if it does not.
//
//	deploy MASTERS SERVICE IMAGE
//
// MASTERS are the API addresses of all masters: 10.0.0.1:7070,10.0.0.2:7070,10.0.0.3:7070.
// A secured cluster requires two variables: SKEIN_CA is a file that contains the output of `skein cluster ca`, and
// SKEIN_TOKEN comes from `skein token create`. Without SKEIN_CA, the client connects in plain text.
// Exit codes: 0 if the image is deployed; 1 if it is not, and the service is as before; 2 if the change was rejected.
package main

import (
	"context"
	"crypto/rand"
	_ "embed"
	"fmt"
	"os"
	"strings"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

	api "skein.io/api/skein/v1"
)

//go:embed service-config.json
var serviceConfig string

// masterName is in the certificate of every master.
const masterName = "api.skein"

// bearer sends a token with each call.
type bearer string

func (token bearer) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	return map[string]string{"authorization": "Bearer " + string(token)}, nil
}

func (bearer) RequireTransportSecurity() bool { return true }

func connect(masters string) (*grpc.ClientConn, error) {
	var addresses []resolver.Address
	for _, address := range strings.Split(masters, ",") {
		addresses = append(addresses, resolver.Address{Addr: address})
	}
	all := manual.NewBuilderWithScheme("skein")
	all.InitialState(resolver.State{Addresses: addresses})
	// A master that loses power does not close its connections. Only an unacknowledged ping reveals it.
	pings := keepalive.ClientParameters{Time: 10 * time.Second, Timeout: 5 * time.Second, PermitWithoutStream: true}
	options := []grpc.DialOption{
		grpc.WithResolvers(all), grpc.WithDefaultServiceConfig(serviceConfig), grpc.WithKeepaliveParams(pings),
	}
	if ca := os.Getenv("SKEIN_CA"); ca != "" {
		tls, err := credentials.NewClientTLSFromFile(ca, masterName)
		if err != nil {
			return nil, err
		}
		token := bearer(os.Getenv("SKEIN_TOKEN"))
		options = append(options, grpc.WithTransportCredentials(tls), grpc.WithPerRPCCredentials(token))
	} else {
		options = append(options, grpc.WithInsecure())
	}
	return grpc.Dial("skein:///masters", options...)
}

// once applies a change exactly once. Every retry uses the same request ID, so a change that has taken effect is not
// applied again. Versions of grpc-go before 1.40 do not retry calls automatically.
func once(write func(ctx context.Context, requestID string) (*api.Service, error)) (*api.Service, error) {
	random := make([]byte, 16)
	if _, err := rand.Read(random); err != nil {
		return nil, err
	}
	for attempt := 1; ; attempt++ {
		ctx, cancel := context.WithTimeout(context.Background(), 30*time.Second)
		service, err := write(ctx, fmt.Sprintf("%x", random))
		cancel()
		switch status.Code(err) {
		case codes.Unavailable, codes.Unknown, codes.DeadlineExceeded:
			if attempt < 8 {
				time.Sleep(500 * time.Millisecond)
				continue
			}
		}
		return service, err
	}
}

// changeImage returns the changed service, and whether it had another image before.
func changeImage(services api.ServiceServiceClient, name, image string) (*api.Service, bool, error) {
	container := &api.ContainerSpec{Image: image}
	known, err := services.GetService(context.Background(), &api.GetServiceRequest{Service: name})
	if status.Code(err) == codes.NotFound {
		created, err := once(func(ctx context.Context, requestID string) (*api.Service, error) {
			spec := &api.ServiceSpec{Name: name, Container: container}
			made, err := services.CreateService(ctx, &api.CreateServiceRequest{Spec: spec, RequestId: requestID})
			return made.GetService(), err
		})
		return created, false, err
	}
	if err != nil {
		return nil, false, err
	}
	updated, err := once(func(ctx context.Context, requestID string) (*api.Service, error) {
		changed, err := services.UpdateService(ctx, &api.UpdateServiceRequest{
			Service: known.Service.Id,
			Spec:    &api.ServiceSpec{Container: container},
			// All other fields are preserved, including those that these stubs do not know about.
			UpdateMask: &fieldmaskpb.FieldMask{Paths: []string{"container.image"}},
			// Fails with ABORTED if someone else has changed the service since it was read.
			Etag:      known.Service.Etag,
			RequestId: requestID,
		})
		return changed.GetService(), err
	})
	return updated, known.Service.Spec.Container.Image != image, err
}

// wait returns the service as soon as the outcome of the change is known, or its latest state on timeout.
func wait(services api.ServiceServiceClient, changed *api.Service, limit time.Duration) (*api.Service, error) {
	ctx, cancel := context.WithTimeout(context.Background(), limit)
	defer cancel()
	now := changed
	for ctx.Err() == nil {
		// A new watch starts with a snapshot of the service, so nothing is missed when a watch closes.
		watch, err := services.WatchServices(ctx, &api.WatchServicesRequest{Service: changed.Id, IncludeStatus: true})
		for err == nil {
			var message *api.WatchServicesResponse
			if message, err = watch.Recv(); err != nil {
				break
			}
			if snapshot := message.GetSnapshot(); snapshot != nil {
				now = snapshot
			} else if changes := message.GetChanges().GetChanges(); len(changes) > 0 {
				now = changes[len(changes)-1].Service
			}
			converging := now.Status.Readiness.GetState() == api.ReadinessState_READINESS_STATE_CONVERGING
			if now.Generation != changed.Generation || !converging {
				return now, nil
			}
		}
		switch status.Code(err) {
		case codes.Unavailable, codes.Aborted, codes.DeadlineExceeded:
			time.Sleep(200 * time.Millisecond)
		default:
			return nil, err
		}
	}
	return now, nil
}

// explain describes each invalid field, or else returns the error message.
func explain(err error) string {
	for _, detail := range status.Convert(err).Details() {
		if request, ok := detail.(*errdetails.BadRequest); ok {
			var fields []string
			for _, one := range request.FieldViolations {
				fields = append(fields, one.Field+": "+one.Description)
			}
			return strings.Join(fields, "; ")
		}
	}
	return status.Convert(err).Message()
}

func deploy(masters, name, image string) (int, error) {
	channel, err := connect(masters)
	if err != nil {
		return 2, err
	}
	defer channel.Close()
	services := api.NewServiceServiceClient(channel)
	changed, replaced, err := changeImage(services, name, image)
	if err != nil {
		return 2, fmt.Errorf("%s was not changed: %s: %s", name, status.Code(err), explain(err))
	}
	now, err := wait(services, changed, 5*time.Minute)
	if err != nil {
		return 1, err
	}
	readiness := now.Status.Readiness
	if now.Generation == changed.Generation && readiness.GetState() == api.ReadinessState_READINESS_STATE_HEALTHY {
		if now.Stopped {
			fmt.Printf("%s is stopped, and will start with %s\n", name, image)
		} else {
			fmt.Printf("%s runs %s\n", name, image)
		}
		return 0, nil
	}
	failure := fmt.Errorf("%s does not run %s: %s", name, image, readiness.GetMessage())
	// There is nothing to undo if the masters already rolled back, if someone else has changed the service since, or if
	// the service is new or already had this image.
	if !replaced || now.Generation != changed.Generation {
		return 1, failure
	}
	back, err := once(func(ctx context.Context, requestID string) (*api.Service, error) {
		undo := api.RolloutControl_ROLLOUT_CONTROL_UNDO
		undone, err := services.ControlRollout(ctx, &api.ControlRolloutRequest{Service: now.Id, Control: undo, RequestId: requestID})
		return undone.GetService(), err
	})
	if err != nil {
		return 1, fmt.Errorf("%w, and it cannot go back: %s", failure, explain(err))
	}
	return 1, fmt.Errorf("%w; it goes back to %s", failure, back.Spec.Container.Image)
}

func main() {
	if len(os.Args) != 4 {
		fmt.Fprintln(os.Stderr, "usage: deploy MASTERS SERVICE IMAGE")
		os.Exit(64)
	}
	code, err := deploy(os.Args[1], os.Args[2], os.Args[3])
	if err != nil {
		fmt.Fprintln(os.Stderr, err)
	}
	os.Exit(code)
}

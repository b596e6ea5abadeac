import java.util.List;
import java.util.Map;
import org.openapitools.client.ApiClient;
import org.openapitools.client.api.*;
import org.openapitools.client.model.*;

/** Calls a demo server with the generated Java client. Arguments: the agent's ID and secret. */
public class UseClient {
  public static void main(String[] args) throws Exception {
    String agent = args[0], secret = args[1];
    var client = new ApiClient();
    String token = new OAuthApi(client)
        .createToken("client_credentials", "granted", null, null, null, null, null, null, null, agent, secret, null, null)
        .getAccessToken();
    client.setRequestInterceptor(request -> request.header("Authorization", "Bearer " + token));

    var message = new AddressedPublication().recipients(List.of(agent)).payload(Map.of("order", 7));
    var published = new PublishingApi(client).publishEvents(new PublishRequest(message), null, null);
    var claims = new ClaimsApi(client);
    for (var event : claims.claimEvents(agent, new ClaimRequest(), null).getEvents()) {
      if (event.getEventId().equals(published.getEvents().get(0).getEventId())) {
        var ack = new AckRequest().claimGeneration(event.getClaimGeneration()).result(event.getPayload());
        System.out.println(claims.ackEvent(agent, event.getEventId(), ack).getStatus());
      }
    }
  }
}
